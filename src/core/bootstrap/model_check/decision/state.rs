//! State and parameters of the decision model: the founders, their servers and their disks.

/// A kind of server, classified by how it is started and how it identifies itself to the agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Kind {
    /// `E`: started by `exec`.
    Exec,
    /// `p`: reports itself, polls for the decision, and loses its id with its data.
    Polls,
    /// `H`: like `p`, but starts on the response to its heartbeat.
    Heartbeats,
    /// `P`: may start on an anonymous response, and reports its data before it votes.
    AsksFirst,
    /// `L`: may start on an anonymous response, and vote before its first report.
    ReportsLate,
    /// `K`: keeps its id when it loses its data.
    KeepsId,
    /// `k`: keeps its id when it loses its data, and reports its data before it votes.
    KeepsIdAttests,
    /// `U`: never reports itself.
    Unknown,
}

impl Kind {
    pub(super) fn of(letter: char) -> Self {
        match letter {
            'E' => Self::Exec,
            'p' => Self::Polls,
            'H' => Self::Heartbeats,
            'P' => Self::AsksFirst,
            'L' => Self::ReportsLate,
            'K' => Self::KeepsId,
            'k' => Self::KeepsIdAttests,
            'U' => Self::Unknown,
            other => panic!("unknown server kind {other}"),
        }
    }

    /// Returns true if the server keeps its id when it loses its data.
    pub(super) fn keeps_id(self) -> bool {
        matches!(self, Self::KeepsId | Self::KeepsIdAttests)
    }
}

/// A deliberately introduced bug that the model check must detect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mutant {
    /// An anonymous request counts as the start of an unknown server.
    ReadClaims,
    /// An anonymous request overwrites the recorded id of the server that was told to bootstrap.
    ReadReleases,
    /// The record of an anonymous request is kept when an identified server is later told to bootstrap.
    StaysAnonymous,
    /// The response to a heartbeat is not recorded.
    IgnoresHeartbeat,
    /// `d`: a server that has lost its data starts on a decision that was made while it still had data.
    StartsAfterDataLoss,
    /// `S`: the founders are checked only once, so they may not all have been empty at the same moment.
    OneRound,
    /// `C`: the result of the check that all founders are empty is reused for a later start.
    ReusesEmptyCheck,
    /// `a`: the agent can crash after returning a decision but before persisting that it did so.
    PersistsDecisionLate,
    /// `b`: a server is started before the start is persisted.
    PersistsStartLate,
    /// `s`: the agent does not persist that its server reported having data.
    IgnoresData,
    /// `x`: a server whose state cannot be checked counts as empty.
    AssumesUncheckedIsEmpty,
    /// `o`: only one of the other founders is checked for data.
    ChecksOnePeer,
    /// `l`: founders still report themselves as empty after learning that the cluster is established.
    ReportsEmptyAfterEstablished,
    /// `e`: a successful check that all founders are empty still allows a bootstrap after the cluster is established.
    BootstrapsAfterEstablished,
}

/// Parameters of one run of the decision model check.
#[derive(Debug, Clone, Copy)]
pub(super) struct Instance {
    pub(super) kinds: [Kind; 3],
    pub(super) mutant: Option<Mutant>,
    /// True if the check that all founders are empty is one atomic step. Otherwise each founder is queried separately
    /// in two rounds, as in production.
    pub(super) atomic_check: bool,
    /// Number of Raft terms in which a leader may be elected.
    pub(super) terms: u8,
    /// True if other founders can see that a polling server is empty and waiting. False disables this rule (`w`).
    pub(super) pollers_seen: bool,
    /// True if no server starts while another founder checks that all founders are empty. False disables this rule
    /// (`f`).
    pub(super) holds_starts: bool,
    /// True if people and monitors request the decision anonymously.
    pub(super) readers: bool,
}

impl Instance {
    pub(super) fn of(kinds: &str) -> Self {
        let kinds: Vec<Kind> = kinds.chars().map(Kind::of).collect();
        let kinds = kinds.try_into().expect("three founders");
        Self {
            kinds,
            mutant: None,
            atomic_check: false,
            terms: 1,
            pollers_seen: true,
            holds_starts: true,
            readers: false,
        }
    }
}

/// The agent's record of which server it has told to bootstrap.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum ModelRecipient {
    Nobody,
    /// Only anonymous requests have received the decision.
    Anonymous,
    /// The server whose id is currently in the data directory.
    This,
    /// A server with an earlier id, which has since been lost.
    Former,
    Anybody,
}

/// State of a server's process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Process {
    /// Not running. The server or its launcher is waiting for a decision.
    Waiting,
    /// Not running. The server was told to bootstrap while it had no data.
    Told,
    /// Not running. The server was told to bootstrap while it had data.
    ToldWithData,
    /// Not running. The server was told to resume.
    ToldToResume,
    /// Not running. `exec` has reported that it is about to start the server.
    Starting,
    Up,
    Leader,
}

impl Process {
    pub(super) fn is_up(self) -> bool {
        matches!(self, Self::Up | Self::Leader)
    }
}

/// Progress of the check that all founders are empty: the number of completed rounds, and a bit set of the founders
/// seen empty in the current round.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct ModelEmptyCheckProgress {
    pub(super) rounds: u8,
    pub(super) confirmed: u8,
}

impl ModelEmptyCheckProgress {
    pub(super) const STARTED: Self = Self {
        rounds: 0,
        confirmed: 0,
    };
    pub(super) const PASSED: Self = Self {
        rounds: 2,
        confirmed: 0,
    };
}

/// A server's persistent Raft state: its term, its vote, and whether it has the model's single write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub(super) struct Disk {
    pub(super) term: u8,
    pub(super) vote: Option<u8>,
    pub(super) has_write: bool,
}

/// Model state of one founder: the agent's state, the server process and the disk. A `disk` of `None` is an empty data
/// directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct FounderModelState {
    pub(super) recipient: ModelRecipient,
    pub(super) started: bool,
    pub(super) established: bool,
    pub(super) process: Process,
    pub(super) empty_check: Option<ModelEmptyCheckProgress>,
    pub(super) disk: Option<Disk>,
}

impl FounderModelState {
    pub(super) const NEW: Self = Self {
        recipient: ModelRecipient::Nobody,
        started: false,
        established: false,
        process: Process::Waiting,
        empty_check: None,
        disk: None,
    };

    /// Returns true if the agent has recorded a start, or has told an identified server to bootstrap.
    pub(super) fn has_start_history(&self) -> bool {
        self.started
            || !matches!(
                self.recipient,
                ModelRecipient::Nobody | ModelRecipient::Anonymous
            )
    }

    /// Returns this founder after its data directory is emptied, which also stops a running server.
    pub(super) fn wiped(self, kind: Kind) -> Self {
        let recipient = if self.recipient == ModelRecipient::This && !kind.keeps_id() {
            ModelRecipient::Former
        } else {
            self.recipient
        };
        let process = if self.process.is_up() {
            Process::Waiting
        } else {
            self.process
        };
        Self {
            recipient,
            process,
            disk: None,
            ..self
        }
    }

    /// Returns this founder's state after a permutation that renumbers founder `names[n]` as `n`.
    pub(super) fn permuted(mut self, names: [usize; 3]) -> Self {
        let new =
            |old: usize| u8::try_from(names.iter().position(|name| *name == old).unwrap()).unwrap();
        if let Some(ModelEmptyCheckProgress {
            confirmed: seen, ..
        }) = &mut self.empty_check
        {
            *seen = (0..3)
                .filter(|old| *seen & (1 << old) != 0)
                .map(|old| 1 << new(old))
                .sum();
        }
        if let Some(Disk {
            vote: Some(vote), ..
        }) = &mut self.disk
        {
            *vote = new(usize::from(*vote));
        }
        self
    }

    /// Normalises the start history to reduce the state space. A recorded start, a decision given to an earlier server
    /// id and a decision given to several ids always lead to the same behaviour, as
    /// `cases::equivalent_start_histories_have_same_transitions` checks.
    pub(super) fn normalized(self) -> Self {
        let is_dirty = self.started
            || matches!(
                self.recipient,
                ModelRecipient::Former | ModelRecipient::Anybody
            );
        let recipient = if is_dirty {
            ModelRecipient::Nobody
        } else {
            self.recipient
        };
        Self {
            recipient,
            started: is_dirty,
            ..self
        }
    }
}

/// A transition of one founder, with its label for traces.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Step {
    pub(super) next: FounderModelState,
    pub(super) label: &'static str,
    /// True if the transition loses data.
    pub(super) loses_data: bool,
    /// True if the transition is normal progress, not a failure or an anonymous read.
    pub(super) is_progress: bool,
}
