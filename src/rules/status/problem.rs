//! Defines one problem of a status.

use chronik_core::{
    problem_code::Code,
    shared_state::verdict::{Finding, NextStep},
};

use super::advice::Advice;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    pub code: Code,
    pub cause: Option<Code>,
    /// False for a note.
    pub degrades: bool,
    pub node: Option<String>,
    pub message: String,
    /// What to do, safest first. Empty if the message says so itself, or if no action is needed.
    pub advice: Vec<Advice>,
    /// What the agents will do by themselves.
    pub next: Option<NextStep>,
    /// True if its advice must be followed before any other, such as that for a lost quorum.
    pub(super) is_first: bool,
}

impl Problem {
    pub fn new(code: Code, node: Option<&str>, message: impl Into<String>) -> Self {
        Self {
            code,
            cause: None,
            degrades: true,
            node: node.map(str::to_owned),
            message: message.into(),
            advice: Vec::new(),
            next: None,
            is_first: false,
        }
    }

    pub fn note(code: Code, node: Option<&str>, message: impl Into<String>) -> Self {
        Self {
            degrades: false,
            ..Self::new(code, node, message)
        }
    }

    /// Adds advice that loses no data and cannot be refused.
    #[must_use]
    pub fn with_fix(self, fix: impl Into<String>) -> Self {
        self.with([Advice::Text(fix.into())])
    }

    /// Puts this before the other problems, of which it is the likely cause.
    pub(super) fn leading(self) -> Self {
        Self {
            degrades: true,
            is_first: true,
            ..self
        }
    }

    pub(super) fn with(mut self, advice: impl IntoIterator<Item = Advice>) -> Self {
        self.advice.extend(advice);
        self
    }

    pub(super) fn is_about(&self, code: &Code, node: Option<&str>) -> bool {
        (self.code == *code || self.cause.as_ref() == Some(code)) && self.node.as_deref() == node
    }
}

/// Returns the safest advice of the first of `problems` that is about the node `name`.
pub(super) fn first_step_for<'a>(name: &str, problems: &'a [Problem]) -> Option<&'a Advice> {
    let problem = problems
        .iter()
        .find(|problem| problem.node.as_deref() == Some(name))?;
    problem.advice.first()
}

impl From<&Finding> for Problem {
    fn from(finding: &Finding) -> Self {
        let code = Code::named(&finding.code);
        let mut problem = Self::new(code, finding.node.as_deref(), &finding.message);
        problem.degrades = finding.degrades;
        problem.with(finding.fix.clone().map(Advice::Text))
    }
}
