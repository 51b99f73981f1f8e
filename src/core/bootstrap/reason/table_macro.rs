//! Defines the macro that generates the `Reason` enum from a table, and the type of that table's rows.

/// One row of the table of reasons. In the texts, a name in braces stands for a field of the variant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReasonEntry {
    /// The code used in API responses, events and metrics. Variants that differ only in their texts share a code.
    pub code: &'static str,
    /// Description of the problem.
    pub sentence: &'static str,
    /// Advice on how to fix the problem.
    pub remedy: &'static str,
}

/// Generates the `Reason` enum with its codes and texts, from one row per reason:
/// `Variant { fields } = "code", "sentence", "remedy";`. A remedy may be followed by `command = …`, which it then shows.
macro_rules! reasons {
    ($(
        $(#[$doc:meta])*
        $variant:ident $({ $( $(#[$field_doc:meta])* $field:ident: $type:ty, )* })?
            = $code:literal, $sentence:literal, $remedy:literal $(, $name:ident = $command:expr)?;
    )*) => {
        /// A reason why the server must wait or an operator must act. [`Reason::code`] is for programs; the `Display`
        /// text is for people.
        #[derive(Debug, Clone, PartialEq, Eq)]
        #[expect(missing_docs, reason = "each variant's sentence describes it and its fields")]
        pub enum Reason {
            $( $(#[$doc])* $variant $({ $( $(#[$field_doc])* $field: $type, )* })?, )*
        }

        impl Reason {
            /// All reasons, in declaration order.
            pub const TABLE: &'static [ReasonEntry] =
                &[$( ReasonEntry { code: $code, sentence: $sentence, remedy: $remedy }, )*];

            /// Returns the code that identifies the reason in API responses, events and metrics.
            pub fn code(&self) -> &'static str {
                match self {
                    $( Self::$variant { .. } => $code, )*
                }
            }

            /// Returns a description of the problem.
            #[expect(unused_variables, reason = "not every description uses every field")]
            pub fn sentence(&self) -> String {
                match self {
                    $( Self::$variant { $($($field,)*)? } => format!($sentence), )*
                }
            }

            /// Returns advice on how to fix the problem.
            #[expect(unused_variables, reason = "not every remedy uses every field")]
            pub fn remedy(&self) -> String {
                match self {
                    $( Self::$variant { $($($field,)*)? } => format!($remedy $(, $name = $command)?), )*
                }
            }
        }
    };
}

pub(super) use reasons;
