//! Defines one problem of a status.

use super::advice::Advice;
use crate::{
    problem_code::Code,
    shared_state::verdict::{Finding, NextStep},
};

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
    /// True if its advice must be followed before that for a lost quorum.
    pub(super) is_first: bool,
}

impl Problem {
    pub fn new(code: Code, node: Option<&str>, message: impl Into<String>) -> Self {
        let (node, message) = (node.map(str::to_owned), message.into());
        Self {
            code,
            cause: None,
            degrades: true,
            node,
            message,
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

    pub(super) fn with(mut self, advice: impl IntoIterator<Item = Advice>) -> Self {
        self.advice.extend(advice);
        self
    }

    pub(super) fn is_about(&self, code: &Code, node: Option<&str>) -> bool {
        (self.code == *code || self.cause.as_ref() == Some(code)) && self.node.as_deref() == node
    }
}

impl From<&Finding> for Problem {
    fn from(
        Finding {
            code,
            degrades,
            node,
            message,
            fix,
        }: &Finding,
    ) -> Self {
        Self {
            degrades: *degrades,
            ..Self::new(Code::named(code), node.as_deref(), message)
        }
        .with(fix.clone().map(Advice::Text))
    }
}
