//! A driver: everything that the agent knows of one kind of server.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt, io,
    path::PathBuf,
    time::Duration,
};

use futures_util::future::BoxFuture;

pub(super) use super::fault::{AskError, Fault};
use super::{
    health::{MemberHealth, Replication},
    kind::Kind,
};
use crate::{
    admission,
    bootstrap::{Founding, ServerId},
    choice::Choice as _,
    node::Endpoints,
};

/// One kind of server, beside one agent.
pub trait Driver: fmt::Debug + Send + Sync {
    /// The kind.
    fn kind(&self) -> Kind;

    /// The place at which the server is asked: a URL or a directory.
    fn place(&self) -> String;

    /// Looks into a data directory: whose data it holds; `None` if it is blank, as the server itself would judge. Reads only.
    ///
    /// # Errors
    /// There is data, and it does not say whose it is.
    fn look(&self, place: &DataPlace) -> Result<Option<Identity>, DataError>;

    /// The directory that such a server fills or replaces before it takes part, and leaves alone until then.
    fn first_filled(&self, place: &DataPlace) -> PathBuf {
        place.dir.clone()
    }

    /// The index of the last entry in the log of a data directory, by which one from a backup is known; `None` where the data does not say.
    ///
    /// # Errors
    /// The log does not read.
    fn last_entry(&self, _: &DataPlace) -> Result<Option<u64>, DataError> {
        Ok(None)
    }

    /// Files of a server that holds data, with what they should hold so that it comes up where its agent, and finds the others where
    /// theirs announce them now: `voters` are their endpoints by their numbers, `configuration` the files that it was given. None
    /// where a server is told so at each start.
    ///
    /// # Errors
    /// They do not read.
    fn readdressed(
        &self,
        _configuration: &[PathBuf],
        _voters: &BTreeMap<u16, Endpoints>,
    ) -> Result<Vec<(PathBuf, String)>, DataError> {
        Ok(Vec::new())
    }

    /// The names that this kind of server gives to the group of a founding, in each way in which the founders' addresses may be
    /// written; none if such a server has no name for it that follows from the founding.
    fn founded_as(&self, founding: &Founding) -> Vec<String>;

    /// Values that the template of such a server needs beside the decision.
    ///
    /// # Errors
    /// The file of `--server-secret-file` is of no use.
    fn values(&self) -> Result<Vec<(&'static str, String)>, AskError> {
        Ok(Vec::new())
    }

    /// Names what a server without data lacks before it may start beside these others, which are there already, at this time in
    /// milliseconds since 1970; `None` if nothing. Ends within two seconds.
    fn lacks<'a>(&'a self, _: &'a [Endpoints], _: u64) -> Lack<'a> {
        Box::pin(std::future::ready(None))
    }

    /// Asks the server. Ends within four seconds, and holds a bounded answer.
    fn ask(&self) -> Ask<'_>;

    /// Like [`Self::ask`], given the server ids that the agents have reported. For servers that cannot always name their cluster.
    fn ask_among<'a>(&'a self, _known: &'a [ServerId]) -> Ask<'a> {
        self.ask()
    }

    /// The agent's user at such a server, as the server's configuration has to name it; `None` where it needs none.
    fn user(&self) -> Option<String> {
        None
    }

    /// Gives members of an answer the names that agents know them by, where the server has another name for them.
    fn recognise(&self, _: &mut Answer, _: &mut dyn Iterator<Item = &ServerId>) {}

    /// The abilities of such servers where members come and go; `None` where nothing here can change the list.
    fn ability(&self) -> Option<admission::Kind> {
        None
    }

    /// Has the server that runs go on as the only member, with the data that it has. Ends within six seconds.
    fn go_alone(&self) -> Changing<'_> {
        Box::pin(std::future::ready(Ok(())))
    }

    /// The members of an answer that run, by the names that they have in it, as they are seen from this host at this moment; the
    /// server's own word unless the agent looks itself. Ends within two seconds.
    fn sight<'a>(&'a self, answer: &'a Answer) -> Sight<'a> {
        let up = answer.members.iter().filter(|member| member.is_up == Some(true));
        Box::pin(std::future::ready(up.map(|member| member.member.clone()).collect()))
    }

    /// Classifies each member of `answer` as up, down or unknown. Returns within two seconds.
    ///
    /// The default treats every member outside [`Self::sight`] as down. Override it if a check can be inconclusive.
    fn probe<'a>(&'a self, answer: &'a Answer) -> BoxFuture<'a, MemberHealth> {
        Box::pin(async { MemberHealth { up: self.sight(answer).await, ..MemberHealth::default() } })
    }

    /// Checks, without changing anything, whether the application data has all of its replicas. Returns within four seconds.
    ///
    /// A running member is removed only if the leader's agent gets [`Replication::Complete`]; an error counts as incomplete.
    /// `health --for replicated` uses each agent's own result. The default suits servers whose voters all hold all the data.
    fn replication<'a>(&'a self, _: &'a Answer) -> BoxFuture<'a, Result<Replication, AskError>> {
        Box::pin(std::future::ready(Ok(Replication::Complete)))
    }

    /// Starts to restore missing replicas. The leader's agent calls this repeatedly while replication is pending, so it must be
    /// idempotent and work from the server's current state alone. Returns within six seconds.
    fn restore_replicas<'a>(&'a self, _: &'a Answer) -> Changing<'a> {
        Box::pin(std::future::ready(Ok(())))
    }

    /// Tries to clear a leader that keeps refusing a change although all members are up, by transferring its leadership.
    /// Returns `None` if that does not help with this kind of server or this `refusal`. The future ends within six seconds.
    fn clear_stuck_leader<'a>(&'a self, _: &'a Answer, _refusal: &AskError) -> Option<Changing<'a>> {
        None
    }

    /// Makes one change of the members, at the server beside the agent, which leads; where the answer that it follows from had a
    /// version of the list, on the condition that this is the version still. Ends within six seconds.
    fn change<'a>(&'a self, change: &'a MemberChange, on_version: Option<u64>) -> Changing<'a>;
}

/// Time for one answer of a server, with all the questions that it takes. A server on the same host answers within
/// milliseconds; one that waits for its disk may take a second.
pub(super) const ASK_WITHIN: Duration = Duration::from_secs(4);

/// Time for the look at all members, side by side: one on a host that is gone gives no answer at all.
pub(super) const SIGHT_WITHIN: Duration = Duration::from_millis(1_500);
/// Time for one change: etcd gives up by itself after seven seconds, and the others are waited for no longer than it takes them to
/// elect a new leader.
pub(super) const CHANGE_WITHIN: Duration = Duration::from_secs(5);

/// An answer that is awaited.
pub type Ask<'a> = BoxFuture<'a, Result<Answer, AskError>>;

/// The members that run, by the server's names for them.
pub type Sight<'a> = BoxFuture<'a, BTreeSet<String>>;

/// The sentence that says what is lacking.
pub type Lack<'a> = BoxFuture<'a, Option<String>>;

/// A change under way.
pub type Changing<'a> = BoxFuture<'a, Result<(), AskError>>;

/// One change of a server's members.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MemberChange {
    /// Takes a server in, which is started after that.
    Admit {
        /// Its name for people.
        name: String,
        /// Its address for other members, `HOST:PORT`.
        address: String,
        /// All addresses that its agent announces.
        endpoints: Endpoints,
        /// Its number, where the members have some.
        number: Option<u16>,
        /// True if it votes at once; never where there are learners.
        votes: bool,
    },
    /// Gives a member its vote.
    Promote {
        /// The server's name for it.
        member: String,
    },
    /// Takes a member off the list.
    Remove {
        /// The server's name for it.
        member: String,
        /// Other members that are gone: they may go with it, where a server can forget only all that are down.
        gone: BTreeSet<String>,
    },
    /// Takes a voter off the list and gives another member its vote, at once; only where a server can do that.
    Swap {
        /// The server's name for the voter that goes.
        leaving: String,
        /// That for the member that gets a vote.
        member: String,
    },
    /// Gives a member another address.
    Move {
        /// The server's name for it.
        member: String,
        /// Its address for other members, `HOST:PORT`.
        address: String,
    },
}

impl MemberChange {
    /// The member to take off the list, and those that may go with it: the one change to make where every server takes its place itself.
    pub(super) fn removed(&self) -> Result<(&str, &BTreeSet<String>), Fault> {
        match self {
            Self::Remove { member, gone } => Ok((member, gone)),
            Self::Admit { .. } | Self::Promote { .. } | Self::Swap { .. } | Self::Move { .. } => {
                Err(Fault::Refused("every server takes its place itself".to_owned()))
            }
        }
    }
}

/// The identity of a server as its data has it: it is lost with the data.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Identity {
    /// The group, by the server's own name for it.
    pub group: String,
    /// The member of that group that this server is.
    pub member: String,
}

impl Identity {
    /// The id under which the agent knows a server of this identity.
    pub fn server_id(&self, kind: Kind) -> Option<ServerId> {
        member_id(kind, &self.group, &self.member)
    }
}

/// The id under which agents know a member of a group.
fn member_id(kind: Kind, group: &str, member: &str) -> Option<ServerId> {
    let is_named = kind.facts().is_named_by_exec;
    let id = if is_named { member.to_owned() } else { format!("{}:{group}/{member}", kind.word()) };
    id.try_into().ok()
}

/// Places at which the data of a server lies.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DataPlace {
    /// The data directory.
    pub dir: PathBuf,
    /// The directory of its log, where that is another one.
    pub log_dir: Option<PathBuf>,
}

/// A good answer of a server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Answer {
    /// The server that answers.
    pub identity: Identity,
    /// Its version.
    pub version: Option<String>,
    /// The member that leads, as this server sees it. Without one, members and index are no committed ones.
    pub leader: Option<String>,
    /// Index that had been applied before the members were asked for, so that the list is at least that new.
    pub index: Option<u64>,
    /// Version of the list of members, where a change can be made on the condition of it.
    pub list_version: Option<u64>,
    /// The members.
    pub members: Vec<ServerMember>,
    /// Trouble that it tells of; empty if it is well.
    pub troubles: Vec<String>,
}

impl Answer {
    /// The id under which agents know a member.
    pub fn member_id(&self, kind: Kind, member: &ServerMember) -> Option<ServerId> {
        member_id(kind, &self.identity.group, &member.member)
    }
}

/// A member of the server's group, by the server's own word.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServerMember {
    /// The server's name for it, unique in the group.
    pub member: String,
    /// Its name for people; empty until it has started once.
    pub name: String,
    /// Its addresses for other members, `HOST:PORT`.
    pub addresses: Vec<String>,
    /// False for one that only follows.
    pub votes: bool,
    /// Its number, where such servers are told small integers: then the agents give one to each newcomer.
    pub number: Option<u16>,
    /// True if the list shows that it has run under this name, false if it shows the contrary; `None` where it does not tell.
    pub has_run: Option<bool>,
    /// True if the server's own word is that it runs, false if that it does not; `None` where it says nothing.
    pub is_up: Option<bool>,
}

/// Data that does not say whose it is.
#[derive(Debug, thiserror::Error)]
#[error("the data in {} does not read ({problem}): restore it, or have this server replaced", path.display())]
pub struct DataError {
    /// The file or directory.
    pub path: PathBuf,
    /// The problem.
    pub problem: String,
}

impl DataError {
    /// An error of the operating system at this place.
    pub(super) fn at(path: &std::path::Path) -> impl Fn(io::Error) -> Self {
        move |error| Self { path: path.to_owned(), problem: error.to_string() }
    }
}
