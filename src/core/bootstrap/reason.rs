//! Lists the reasons why a server must wait or needs an operator, each with a code, a description and a remedy.

pub(crate) mod list_format;
mod table_macro;
pub(crate) mod wait_cause;

use std::{fmt, net::SocketAddr};

pub use self::table_macro::ReasonEntry;
use self::{
    list_format::{
        DisplayList, ElectorateSummary, Founders, OtherExpect, SilentAddr, UnmatchedVoters,
    },
    table_macro::reasons,
    wait_cause::WaitCause,
};
use crate::{
    bootstrap::{
        cluster::{Voter, server_id::ServerId},
        paxos::ballot::Ballot,
    },
    cluster_id::ClusterId,
    node::{EndpointName, NodeId, NodeName},
    suggestion::Suggestion,
};

reasons! {
    /// Neither `--bootstrap-expect` nor `--founders` is set.
    ExpectNotSet = "expect_not_set",
        "no cluster is known and this agent is not configured to bootstrap one",
        "set --bootstrap-expect on the hosts that are to vote, or start the cluster";

    /// This agent is an observer.
    Observer = "observer",
        "no cluster is known and an observer does not bootstrap one",
        "start the hosts that have --bootstrap-expect";

    /// The agent runs with `--join-only` and is waiting for other servers to bootstrap a cluster.
    JoinOnly = "join_only",
        "no cluster is known and --join-only prevents bootstrapping one",
        "check that its members are reachable; only if no cluster has ever existed, leave out --join-only";

    /// The agent runs with `--cluster-id` and is waiting to learn of that cluster.
    OnlyCluster {
        /// The only cluster that this agent joins.
        cluster_id: ClusterId,
    } = "join_only",
        "cluster {cluster_id} (--cluster-id) has not been discovered",
        "check that its members are reachable";

    /// The agent runs with `--cluster-id`, but knows only other clusters.
    OtherClusters {
        /// The only cluster that this agent joins.
        cluster_id: ClusterId,
        /// The clusters that are known.
        known: DisplayList<ClusterId>,
    } = "join_only",
        "cluster {cluster_id} (--cluster-id) has not been discovered; this agent only knows {known}",
        "correct --cluster-id, or check that the members of the intended cluster are reachable";

    /// `--founders` does not name this server.
    NotNamed = "not_named",
        "--founders does not name this host",
        "start the named hosts; this one joins once they have bootstrapped the cluster";

    /// Fewer servers than required are alive and in direct contact.
    TooFewServers {
        /// Number of eligible servers, including this one unless `--founders` omits it.
        have: usize,
        /// Number of servers required.
        need: usize,
    } = "too_few_servers",
        "{have} of {need} hosts are ready to bootstrap the cluster",
        "start the others with the same --bootstrap-expect, or check the network";

    /// Servers disagree on the number of initial cluster members.
    ExpectMismatch {
        /// Number of initial cluster members expected here.
        expect: usize,
        /// Servers that expect another number.
        others: DisplayList<OtherExpect>,
    } = "expect_mismatch",
        "this host expects {expect} initial cluster members, but {others}",
        "set the same --bootstrap-expect everywhere";

    /// This node has already voted for a set of initial cluster members, but `--bootstrap-expect` or `--founders` has
    /// changed since that vote.
    TermsChanged {
        /// Number of initial cluster members that this node expected when it cast its earlier vote.
        accepted: usize,
        /// Number of initial cluster members expected now.
        expect: usize,
    } = "expect_mismatch",
        "this agent already agreed to bootstrap a cluster of {accepted} hosts, but --bootstrap-expect or --founders \
         has changed and now asks for {expect} (or for different hosts)",
        "restore the earlier --bootstrap-expect or --founders, or discard the accepted initial configuration with \
         `chronik-agent bootstrap reset`";

    /// An initial configuration names this server as an initial member, but this node did not accept it and its
    /// bootstrap settings do not match.
    NotAccepted {
        /// The cluster.
        cluster_id: ClusterId,
    } = "expect_mismatch",
        "cluster {cluster_id} lists this host as an initial member, but this host never agreed to that and expects \
         different initial members",
        "set --bootstrap-expect or --founders here to match that cluster's other initial members; if that cluster is \
         not in use, run {command}",
        command = Suggestion::Reset(&cluster_id.to_string());

    /// So many of the known servers cannot vote here that they could bootstrap a second cluster.
    TooManyServers {
        /// Number of known servers.
        known: usize,
        /// Maximum number of known servers for which those that can vote are a quorum.
        most: usize,
        /// The servers and unresponsive seed addresses that were counted as possible participants in the bootstrap
        /// vote.
        who: ElectorateSummary,
    } = "too_many_servers",
        "cannot bootstrap without risking split brain: {known} hosts are known, but those that can take part in \
         bootstrap are a quorum only if the total is at most {most}: {who}",
        "for each address that is gone or has a different gossip key, run `chronik-agent bootstrap vouch --gone \
         ADDR|ID`";

    /// Servers disagree on `--founders`, or some use it while others use `--bootstrap-expect`.
    FoundersDiffer {
        /// Servers whose setting differs from this node's.
        others: DisplayList<NodeName>,
    } = "expect_mismatch",
        "some hosts name the initial members with --founders and others use --bootstrap-expect: the setting on \
         {others} differs from this host's",
        "set the same --founders everywhere, or the same --bootstrap-expect";

    /// A discovery provider has not answered yet, so its seed addresses are unknown.
    UnheardProviders = "unheard_seeds",
        "a provider of --retry-join has not answered yet",
        "see `chronik-agent discovery`, and fix or remove the provider";

    /// Some seed addresses have not answered, and may belong to an existing cluster.
    UnheardSeeds {
        /// The addresses that have not answered.
        addrs: DisplayList<SilentAddr>,
    } = "unheard_seeds",
        "no answer from {addrs}",
        "start their agents, which may know a cluster; for one that is permanently gone, run `chronik-agent \
         bootstrap vouch --gone ADDR`";

    /// The set of servers that could become initial cluster members changed recently. The bootstrap vote starts only
    /// after that set has been stable for a short time.
    Settling = "settling",
        "the set of known hosts has just changed; bootstrap waits until the set is stable",
        "nothing to do";

    /// A ballot is about to start.
    AboutToAgree = "agreeing",
        "the hosts are about to agree on the cluster's initial members",
        "nothing to do";

    /// A ballot is under way, and every server that it asked has answered.
    Agreeing {
        /// Highest Paxos ballot that this node has promised.
        ballot: Ballot,
    } = "agreeing",
        "the hosts are agreeing on the cluster's initial members (voting round {ballot})",
        "nothing to do";

    /// This node's ballot is in progress, and some servers have not answered.
    Unanswered {
        /// Highest Paxos ballot that this node has promised.
        ballot: Ballot,
        /// Servers that have not answered.
        missing: DisplayList<NodeId>,
    } = "agreeing",
        "the hosts are agreeing on the cluster's initial members (voting round {ballot})",
        "if this persists, check {missing}, which have not answered";

    /// A peer advertises a cluster, and this node is still fetching its details.
    Learning {
        /// The cluster.
        cluster_id: ClusterId,
    } = "learning",
        "another node knows cluster {cluster_id}",
        "this agent is fetching the cluster's details; if that lasts, no provider lists that node: \
         have it listed if it belongs to this deployment, and otherwise stop its agent";

    /// No other server is known, though there are seeds.
    Alone = "alone",
        "no other possible voter is known",
        "check the --retry-join addresses and the network, and that every host has the same gossip key";

    /// No other server is known, and no discovery provider lists a seed address.
    NoSeeds = "no_seeds",
        "no other possible voter is known and there is no seed address to contact",
        "set --retry-join";

    /// The agent's persistent state cannot be read.
    Fault {
        /// The error from reading or decoding the persistent state.
        why: String,
    } = "fault",
        "this agent's saved state cannot be trusted ({why})",
        "repair its state directory and restart it, or start over as a new node with `chronik-agent bootstrap reset`";

    /// The persistent state is from a version in which nodes had no keys.
    OldRecord = "old_record",
        "this agent's saved state is from an earlier version, in which nodes had no signing keys, so other agents \
         cannot verify the bootstrap vote or cluster recorded in it",
        "start over as a new node with `chronik-agent bootstrap reset`; if the servers hold data, reset every agent \
         first and then adopt their cluster with `chronik-agent bootstrap adopt`";

    /// A change to the persistent state could not be written to disk yet.
    SaveFailed {
        /// The I/O error.
        why: String,
    } = "fault",
        "this agent's state cannot be written to disk ({why})",
        "fix that error; the agent retries every few seconds and does not vote until the write succeeds";

    /// The local server has no data, but a server was previously started or told to initialise with this agent, so data
    /// may have been lost.
    ServerStateLost {
        /// The cluster.
        cluster_id: ClusterId,
    } = "server_state_lost",
        "the server's data of cluster {cluster_id} is lost or in another directory",
        "have the other voters replace it with a new member";

    /// The local server has no data although it may have been started before, so it may have lost writes. It must not
    /// initialise again until all other initial cluster members are confirmed to have no data, because they could
    /// depend on those writes.
    StateLostUnseen {
        /// The cluster.
        cluster_id: ClusterId,
        /// Initial cluster members whose servers are not confirmed to have no data.
        unseen: DisplayList<String>,
        /// The servers listed in the initial configuration.
        founders: Founders,
    } = "server_state_lost",
        "the server may have lost data of cluster {cluster_id}: it is empty, and the servers of {unseen} are not \
         all confirmed to be empty",
        "if any of them has data, mount this server's data or replace this host; if none has, \
         start them through `chronik-agent exec`; only if that fails, run `chronik-agent bootstrap override \
         --i-will-lose-data --founders {founders}` with the ids that remain";

    /// The local server has no data, and its endpoints differ from those in the initial configuration.
    FounderMoved {
        /// Endpoints that have changed or been removed.
        endpoints: DisplayList<EndpointName>,
        /// The servers listed in the initial configuration.
        founders: Founders,
    } = "founder_moved",
        "this host's addresses have changed since it was chosen as an initial cluster member: {endpoints}",
        "advertise the previous addresses again, or agree on the current ones with `chronik-agent bootstrap override \
         --founders {founders}`, as long as none of those members has been started";

    /// Another initial cluster member is checking that no initial member has data, and the local server must not start
    /// meanwhile.
    OthersLook = "settling",
        "another initial cluster member is checking that none of the initial members has data yet; this server must \
         not start until that check ends",
        "nothing to do";

    /// The local server has not reported whether it has data, so a lost disk would go undetected.
    ServerUnknown = "server_unknown",
        "the server has not told its agent whether it holds data, so a lost disk would go undetected",
        "start it through `chronik-agent exec --attest DIR`, which checks the data directory DIR, or send its data \
         status with PUT /v1/server before requesting a bootstrap decision";

    /// The local server has data but has not reported which cluster it belongs to.
    ServerHoldsData = "server_holds_data",
        "the server holds data but has not told its agent which cluster the data belongs to",
        "if the cluster is new, empty the server's data directory, in which any file counts as data; otherwise \
         run `chronik-agent bootstrap adopt` on one of the servers' hosts";

    /// This agent knows of the cluster only because other nodes announced it, and none of those nodes is alive to
    /// confirm it.
    ClaimUnconfirmed {
        /// The cluster.
        cluster_id: ClusterId,
        /// The nodes that announced that the cluster exists.
        by: DisplayList<String>,
    } = "claim_unconfirmed",
        "{by} announced that cluster {cluster_id} exists, but no node that announced it is alive to confirm that",
        "start one of them; if they are permanently gone, forget each with `chronik-agent forget NODE`, by name or \
         id, or abandon the cluster with {command}",
        command = Suggestion::Reset(&cluster_id.to_string());

    /// The local server claims to belong to, or holds data of, a different cluster from this agent's.
    ServerDisagrees {
        /// The server's cluster.
        server: ClusterId,
        /// The agent's cluster.
        known: ClusterId,
    } = "server_disagrees",
        "the server belongs to cluster {server}, but this agent belongs to cluster {known}",
        "if all servers were restored from a snapshot, run `chronik-agent bootstrap adopt` on one of them; otherwise \
         move this server's data aside, or correct the cluster id that it sends to its agent";

    /// The server's data has a lower start counter than was recorded earlier, so it was restored from a backup.
    ServerStateOld {
        /// The start counter in the server's data.
        shows: u64,
        /// The highest start counter recorded for the server.
        known: u64,
    } = "server_state_old",
        "the server's data is from a backup (start {shows} of {known}), and lacks later writes",
        "move its data directory aside, run `chronik-agent bootstrap reset --i-will-lose-data`, and have the other \
         voters replace it";

    /// The local server's data is older than was recorded earlier, so it was restored from a backup. Used when the
    /// agents manage the cluster's membership and can therefore replace this server.
    ServerBehind {
        /// The last log index or start counter in the server's data.
        shows: u64,
        /// The highest log index or start counter that was recorded earlier for this server.
        known: u64,
    } = "server_state_old",
        "the server's data is from a backup (position {shows} of {known}), and lacks later writes",
        "move its data directory aside, so that it can be replaced";

    /// The local server has data but was removed from the voters.
    RemovedVoter {
        /// The cluster.
        cluster_id: ClusterId,
    } = "removed_voter",
        "the server holds data of cluster {cluster_id} but was removed from its voters",
        "move its data directory aside, so that it joins as a new member";

    /// A joining server must wait because a voter is gone and has not been replaced yet.
    VoterToReplace {
        /// The voter that is gone and has not been replaced.
        voter: String,
    } = "voter_to_replace",
        "voter {voter} is gone and not replaced yet",
        "start {voter} with its data, or replace it now with {command}",
        command = Suggestion::ReplaceVoter(voter);

    /// A joining server must wait because a voter is down.
    VoterDown {
        /// The voter that is down.
        voter: String,
    } = "voter_down",
        "voter {voter} is down, and no voters are added until it is back or replaced",
        "start {voter}, or replace it now with {command}",
        command = Suggestion::ReplaceVoter(voter);

    /// The cluster already has the configured number of voters.
    EnoughVoters {
        /// Number of voters.
        voters: u64,
        /// The configured maximum (`--voters`).
        most: u64,
    } = "enough_voters",
        "the cluster already has {voters} voters, and the target is {most}",
        "nothing to do; raise --voters for more voters; otherwise this server waits to replace a failed voter";

    /// The local server must wait for other agents, for a reason given as free text. For example, the leader's agent
    /// has not added it yet, peers have not yet confirmed that its data was not rolled back, or a peer speaks an
    /// incompatible protocol. [`Reason::cause`] distinguishes these.
    NotAdmitted {
        /// The reason why the server may not start yet.
        why: String,
        /// Advice on how to let the server start.
        remedy: String,
    } = "not_admitted",
        "{why}",
        "{remedy}";

    /// A wait that its `cause` identifies.
    Other {
        cause: WaitCause,
        sentence: String,
        remedy: String,
    } = "not_admitted",
        "{sentence}",
        "{remedy}";

    /// The local server is waiting to be added to the cluster, but has heard nothing from the leader's agent, which
    /// adds new members.
    NobodyAdmits = "not_admitted",
        "the server is not among the members yet, and the leader's agent has not said why",
        "if this persists, check that a majority of the voters is running, each with --server set on its agent";

    /// A different server is already running with this agent.
    AnotherServer {
        /// Id of the running server.
        up: ServerId,
    } = "another_server",
        "server {up} is already running with this agent",
        "stop it first, or give this server an agent of its own";

    /// Another agent already has a server with the same id, which suggests copied data.
    ServerIdTaken {
        /// The server id that both agents' servers have.
        server_id: ServerId,
        /// The other agent whose server has the same server id.
        by: String,
    } = "server_id_taken",
        "duplicate server id: the server of agent {by} also has id {server_id}",
        "if the data has moved here, stop the server and the agent on {by}; only if that host still has the data, \
         move this copy aside";

    /// Servers have reported different voter lists with the same version.
    VotersDiffer {
        /// One of the two conflicting voter lists.
        one: DisplayList<Voter>,
        /// The other of the two conflicting voter lists.
        other: DisplayList<Voter>,
    } = "voters_differ",
        "servers have different voter lists for the same configuration version: {one}, and {other}",
        "send the cluster's current voter list from one of those servers, with `chronik-agent bootstrap complete` \
         or PUT /v1/bootstrap/established";

    /// The local server's own voter list differs from the list that the agents use.
    MembersDiffer {
        /// Voters that appear only in the server's list.
        server: UnmatchedVoters,
        /// Voters that appear only in the agents' list.
        counting: UnmatchedVoters,
    } = "members_differ",
        "the server's own list of voters differs from the list that this agent uses (only in the server's list: \
         {server}; only in the agent's list: {counting})",
        "if this persists, restart the server, which has missed a change; if the agent's list is wrong, withdraw it \
         with `chronik-agent bootstrap retract` on the node that published it";

    /// Operators have issued concurrent orders to keep or abandon a cluster that contradict each other.
    OperatorsDisagree {
        /// The clusters that one operator's command keeps and another abandons.
        clusters: DisplayList<ClusterId>,
    } = "operators_disagree",
        "operators have issued conflicting commands to keep and to abandon {clusters}",
        "choose again which cluster to keep, with `chronik-agent bootstrap resolve --keep ID`";

    /// An operator has given up the cluster that the local server belongs to.
    ClusterGivenUp {
        /// The cluster.
        cluster_id: ClusterId,
    } = "cluster_given_up",
        "an operator has abandoned cluster {cluster_id}, which this server belongs to",
        "move its data directory aside and start it again, so that it joins the cluster that was kept";

    /// This node has accepted an operator override and is waiting for its other initial cluster members to accept it.
    OverridePending {
        /// The cluster that the override would create.
        cluster_id: ClusterId,
        /// Initial cluster members that have not accepted the override, each with its reason.
        missing: DisplayList<String>,
        /// Initial cluster members that have accepted the override.
        others: Founders,
    } = "override_pending",
        "the override to bootstrap cluster {cluster_id} waits for other initial members: {missing}",
        "fix those members, or continue without them with {command}",
        command = Suggestion::Override(&others.to_string());

    /// The local server's decision is withheld until it has been written to disk.
    Saving = "saving",
        "the bootstrap decision is being written to disk",
        "nothing to do";

    /// Another process has or had a copy of this node's state file before bootstrap completed, so this node no longer
    /// votes.
    KeyWasCopied = "key_was_copied",
        "the state directory of this node was copied after it had voted, and the copy may have voted differently, so \
         this node no longer takes part in the bootstrap vote",
        "give this agent a new node id with `chronik-agent bootstrap reset`";

    /// This node's persistent state was rolled back: peers remember a later start than it shows.
    RecordRolledBack = "record_rolled_back",
        "this node's saved state was rolled back (its peers have seen a newer version) and may be missing a vote, \
         so this node no longer takes part in the bootstrap vote",
        "give this agent a new node id with `chronik-agent bootstrap reset`";

    /// Another agent runs under this node's id.
    DuplicateId {
        /// Address of the other agent.
        addr: SocketAddr,
    } = "duplicate_id",
        "the agent at {addr} has this node's id",
        "a state directory was copied; stop one of the two agents and move its state directory aside";

    /// Split brain: two clusters have the same name.
    TwoClusters {
        /// This server's cluster.
        ours: ClusterId,
        /// The rival cluster.
        rival: ClusterId,
        /// The nodes that bootstrapped this server's cluster, or whose servers belong to it.
        behind_ours: DisplayList<String>,
        /// The nodes that bootstrapped the other cluster of the same name, or whose servers belong to it.
        behind_rival: DisplayList<String>,
    } = "two_clusters",
        "split brain: cluster {ours} ({behind_ours}) and cluster {rival} ({behind_rival}) have the same name",
        "choose the cluster to keep with `chronik-agent bootstrap resolve --keep ID`; if a node announced one of these \
         clusters by mistake, run `chronik-agent bootstrap retract` on that node";
}

impl Reason {
    /// Returns the cause, unless the variant itself identifies the reason.
    pub fn wait_cause(&self) -> Option<WaitCause> {
        let Self::Other { cause, .. } = self else {
            return None;
        };
        Some(*cause)
    }

    /// Returns the code of the [`WaitCause`], or else the reason's own code.
    pub fn cause(&self) -> &'static str {
        self.wait_cause().map_or(self.code(), |cause| cause.code)
    }

    /// Returns true if the agent's state may be a copy.
    pub(crate) fn is_quarantine_fault(&self) -> bool {
        matches!(
            self.wait_cause(),
            Some(WaitCause::STATE_COPIED | WaitCause::STATE_DISPLACED)
        )
    }
}

impl WaitCause {
    /// Returns the reason with this cause.
    pub fn reason(self, details: &str, remedy: &str) -> Reason {
        Reason::Other {
            cause: self,
            sentence: self.sentence.replace("{}", details),
            remedy: remedy.to_owned(),
        }
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.sentence(), self.remedy())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_reason_has_snake_case_code_and_distinct_well_formed_texts() {
        for entry in Reason::TABLE {
            let snake_case = |byte: u8| byte.is_ascii_lowercase() || byte == b'_';
            assert!(entry.code.bytes().all(snake_case), "{entry:?}");
            for text in [entry.sentence, entry.remedy] {
                assert!(!text.is_empty(), "{entry:?}");
                assert!(!text.ends_with(['.', ':', ' ']), "{entry:?}");
            }
        }

        let texts: BTreeSet<_> = Reason::TABLE
            .iter()
            .map(|entry| (entry.sentence, entry.remedy))
            .collect();
        assert_eq!(
            texts.len(),
            Reason::TABLE.len(),
            "no two reasons have the same texts"
        );
    }

    /// The leader can supply free text as a reason, which must not be mistaken for a cause.
    #[test]
    fn cause_does_not_depend_on_the_wording() {
        let any_cluster = "62561a31-11e1-d629-f1b5-a5b7a7bc0a3b".parse().unwrap();

        for cause in WaitCause::ALL {
            let reason = cause.reason("details", "fix");
            assert_eq!(
                (reason.code(), reason.cause()),
                ("not_admitted", cause.code)
            );

            let delay = crate::bootstrap::AdmissionDelay::Other(reason.sentence(), reason.remedy());
            assert_eq!(delay.reason(any_cluster).wait_cause(), None, "{cause:?}");
        }
    }

    #[test]
    fn displays_reason_with_fields_and_remedy() {
        let reason = Reason::TooFewServers { have: 2, need: 3 };

        assert_eq!(reason.code(), "too_few_servers");
        assert_eq!(
            reason.remedy(),
            "start the others with the same --bootstrap-expect, or check the network"
        );
        assert_eq!(
            reason.to_string(),
            "2 of 3 hosts are ready to bootstrap the cluster: start the others with the same --bootstrap-expect, or check the network"
        );
    }
}
