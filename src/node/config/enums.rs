//! Defines the settings that take one of a fixed set of values.

use chronik_core::string_enum::StringEnum;

/// The log output format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogFormat {
    /// Human-readable text.
    Text,
    /// One JSON object per line.
    Json,
}

/// A preset of protocol timings for a type of network.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Profile {
    /// A single host: loopback, or containers on the same machine.
    Local,
    /// One data centre.
    Lan,
    /// Several data centres.
    Wan,
}

impl StringEnum for LogFormat {
    const ALL: &'static [Self] = &[Self::Text, Self::Json];

    fn word(self) -> &'static str {
        match self {
            Self::Text => "text",
            Self::Json => "json",
        }
    }

    fn meaning(self) -> &'static str {
        match self {
            Self::Text => "Human-readable text",
            Self::Json => "One JSON object per line",
        }
    }
}

impl StringEnum for Profile {
    const ALL: &'static [Self] = &[Self::Local, Self::Lan, Self::Wan];

    fn word(self) -> &'static str {
        match self {
            Self::Local => "local",
            Self::Lan => "lan",
            Self::Wan => "wan",
        }
    }

    fn meaning(self) -> &'static str {
        match self {
            Self::Local => "One host: loopback or local containers",
            Self::Lan => "One data centre",
            Self::Wan => "Several data centres",
        }
    }
}
