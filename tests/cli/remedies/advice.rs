//! Tests the messages that give advice in prose; `errors` covers those that name a command. Each test sends the
//! rejected input and then follows the advice. A message without a row in the table fails the check.

use std::time::Duration;

use serde_json::{Value, json};

use crate::{
    api::bootstrap::{PEEK_DECISION_PATH, agent_slots, seeds, start_alone, wait_until},
    cli::remedies::errors::{check_rows, names_a_command},
    support::{
        cluster::{addrs, all_list_members, start},
        process::{AgentProcess, CliOutput, TestDir, agent_command, run},
        wait::poll_until,
    },
};

const TIMEOUT: Duration = Duration::from_secs(30);

/// The way a message is tested. In the inputs, `ME` stands for the agent's id, `CLUSTER` for its cluster's id, `ID` for
/// another node's id, and `DIR` for a directory.
enum AdviceCoverage {
    /// Flags that the agent rejects with this message, and the alternatives that the message suggests.
    Flags(&'static str, &'static [&'static str]),
    /// A command that fails with this message against a running agent, and the suggested alternatives.
    Command(&'static str, &'static [&'static str]),
    /// An HTTP request that is rejected with this message, and the corrected request, each with its body.
    Request(&'static str, &'static str),
    /// The name of the test that covers the message.
    Test(&'static str),
    /// No test: the message rejects nothing, its cause cannot be reproduced in a test, or no test covers it yet.
    None,
}

/// Flags that make the agent only validate its other flags, without starting.
const CHECK_FLAGS: [&str; 7] =
    ["--check", "--state-dir", "/nonexistent", "--bind", "127.0.0.1:0", "--http", "127.0.0.1:0"];
const NODE: &str = "0191b3a0-0000-7000-8000-000000000001";

/// Verbs that mark advice when they follow a colon or a semicolon.
const ADVICE_VERBS: &str = "add allow append ask assign attest bind build change check choose close compare confirm \
    connect continue correct delete drop empty find free give install keep leave let look make mount move \
    name open pass point put raise remove replace report restart retry run say see set specify start stop \
    take try turn use wait write";

/// Returns a fragment of each message, as written in the source, with the way it is tested.
#[expect(clippy::too_many_lines, reason = "one table")]
fn rows() -> Vec<(&'static str, AdviceCoverage)> {
    use AdviceCoverage::{Command, Flags, None, Request, Test};
    let refusals = || Test("refusal_states_cause_and_fix");
    let counted = || Test("ineligible_server_gets_wait_reason");
    let listened = || Test("stale_socket_is_replaced_but_live_socket_is_not");
    let recovered = || Test("one_command_recovers_lost_quorum_and_cluster_regrows");
    let driven = || Test("invalid_server_responses_change_nothing_and_suggest_fix");
    let unasked = || Test("no_automatic_admission_without_gossip_key");
    let keys = || Test("key_rotation_causes_no_failures");
    let file = || Test("key_file_is_accepted_after_suggested_fixes");
    let strangers = || Test("agent_joins_once_given_gossip_key");
    vec![
        // Status reports.
        ("is not a duration from 1s to 5m", Flags("--server-timeout 0s", &["--server-timeout 30s"])),
        ("takes no address, because the server calls", Flags("--server api=x", &["--server api"])),
        ("this agent takes no status reports", Test("test_invalid_reports_name_their_fault")),
        ("give each member its own id", Test("test_invalid_reports_name_their_fault")),
        ("is too long or not printable", Test("test_invalid_reports_name_their_fault")),
        ("does not call PUT /v1/server/status", Test("test_invalid_reports_name_their_fault")),
        ("reports no members: wait until", Test("test_invalid_reports_name_their_fault")),
        // Old data.
        (
            "cannot tell whether this server has been removed",
            Test("test_nats_server_that_was_removed_unawares_keeps_its_files"),
        ),
        (
            "which has been replaced and would erase it",
            Test("test_nats_is_not_started_on_a_volume_that_returns_after_the_repair"),
        ),
        // Adoption.
        (
            "; start the agent with --endpoint {name}=:{port}",
            Test("test_adopted_cluster_keeps_its_names_and_writes"),
        ),
        (
            "; give all servers the same value",
            Test("test_nats_settings_are_checked_and_outlive_the_agents_state"),
        ),
        (
            "its node id is not known yet",
            Test("test_chronik_double_keeps_its_node_ids_and_gets_the_current_peers"),
        ),
        ("etcd has several peer URLs", None),
        ("Chronik has no Raft port", None),
        ("cannot change a hierarchical quorum", None),
        ("lists itself at the wildcard address", None),
        // Maintenance mode.
        (
            "is not a duration between 1s and 24h",
            Command("maintenance on --for 25h", &["maintenance on --for 30m"]),
        ),
        ("maintenance mode needs a tag", Test("maintenance_mode_needs_room_for_its_tag")),
        ("mount it or a new one", Test("test_missing_volume_is_waited_for")),
        // Moving old data aside.
        ("MiB available there", None),
        (
            "or delete the copies that you do not need",
            Test("each_move_waits_twice_as_long_and_keeps_earlier_copies"),
        ),
        // Copied disks.
        (
            "so the copy may lack acknowledged writes",
            Test("test_copy_with_the_seeds_of_its_original_stays_a_copy_until_it_rejoins"),
        ),
        (
            "the agent can rewrite that only for",
            Test("test_copy_with_the_seeds_of_its_original_stays_a_copy_until_it_rejoins"),
        ),
        (
            "give the copies their own",
            Test("test_copy_with_the_seeds_of_its_original_stays_a_copy_until_it_rejoins"),
        ),
        // Individual flags.
        ("; name each founder once", Flags("--founders ID,ID", &["--founders ID"])),
        ("; give each tag one value", Flags("--tag zone=a --tag zone=b", &["--tag zone=b"])),
        ("; give each endpoint one address", Flags("--endpoint a=:1 --endpoint a=:2", &["--endpoint a=:2"])),
        ("is not a datacenter name: use", Flags("--datacenter eu/1", &["--datacenter eu-central-1"])),
        ("no room for it: remove one --tag", Test("datacenter_takes_the_place_of_one_tag")),
        ("the maximum is {max}: give fewer", Test("tag_and_endpoint_counts_are_limited")),
        (
            "write 10m, or never",
            Flags("--replace-failed soon", &["--replace-failed 10m", "--replace-failed never"]),
        ),
        ("write 24h or 7days", Flags("--reap-left soon", &["--reap-left 24h", "--reap-failed 7days"])),
        ("is not a network; write it as", Flags("--advertise 10.0.0.0/x", &["--advertise 127.0.0.0/8"])),
        (
            "write the port that peers connect to",
            Flags("--advertise 10.0.0.1:0", &["--advertise 10.0.0.1:7946"]),
        ),
        (
            "leave the flag out to detect one automatically",
            Flags(
                "--advertise 0.0.0.0",
                &["", "--advertise 10.0.0.1", "--advertise lo", "--advertise 127.0.0.0/8"],
            ),
        ),
        ("has an empty path; write unix:", Flags("--http unix:", &["--http unix:/run/chronik-agent.sock"])),
        (
            "is neither ADDR:PORT nor unix:PATH; write",
            Flags(
                "--http db1",
                &["--http 127.0.0.1:7947", "--http [::1]:7947", "--http unix:/run/chronik-agent.sock"],
            ),
        ),
        ("is not a valid number of voters: write", Flags("--voters x", &["--voters 3", "--voters 5", ""])),
        ("would leave no voters: give an odd number", Flags("--voters 0", &["--voters 1", ""])),
        ("is even and tolerates no more failures", Flags("--voters 4", &["--voters 3", "--voters 5"])),
        (
            "has an IPv6 address without brackets",
            Flags("--endpoint raft=fd00::1:5001", &["--endpoint raft=[fd00::1]:5001"]),
        ),
        (
            "is not a valid host name; write it without scheme",
            Flags("--http-allow-host http://node-1.example.com:1", &["--http-allow-host node-1.example.com"]),
        ),
        (
            "has an invalid level `{word}`; write one of",
            Flags("--log-level loud", &["--log-level debug", "--log-level info,chronik_agent=debug"]),
        ),
        (
            "write a filter like info,chronik_agent=debug",
            Flags("--log-level chronik_agent=loud", &["--log-level info,chronik_agent=debug"]),
        ),
        ("is not a valid {}: write {}", Flags("--cluster a/b", &["--cluster a-b_c.D9"])),
        (
            "is not a valid number of servers: write 1 to",
            Flags("--bootstrap-expect 0", &["--bootstrap-expect 3", "--bootstrap-expect 5", ""]),
        ),
        (
            "; for a name use --retry-join",
            Flags("--join db1", &["--join 10.0.0.1", "--join 10.0.0.1:7946", "--retry-join db1"]),
        ),
        (
            "write ADDR or ADDR:PORT, such as",
            Flags("--bind eth0", &["--bind 0.0.0.0:7946", "--bind [::]:7946", "--advertise lo"]),
        ),
        (
            "is not a known kind of server: write KIND",
            Flags("--server mysql", &["--server etcd", "--server nats=nats://127.0.0.1:4222"]),
        ),
        ("needs an absolute directory path", Flags("--server hooks=x", &["--server hooks=DIR"])),
        (
            "has an invalid URL `{text}`: write {plain}",
            Flags("--server nats=x", &["--server nats=nats://127.0.0.1:4222"]),
        ),
        (
            "has an invalid address `{text}`: write HOST:PORT",
            Flags("--server zookeeper=x", &["--server zookeeper=127.0.0.1:2181"]),
        ),
        // Conflicting flags.
        (
            ": leave out the seeds, or set --bootstrap-expect",
            Flags(
                "--bootstrap-expect 1 --join 10.0.0.1",
                &["--bootstrap-expect 1", "--bootstrap-expect 3 --join 10.0.0.1"],
            ),
        ),
        (
            "and never bootstraps: leave out one",
            Flags("--founders ID --cluster-id ID", &["--founders ID", "--cluster-id ID"]),
        ),
        (
            "disables bootstrapping: leave out --join-only",
            Flags("--founders ID --join-only", &["--founders ID", "--join-only"]),
        ),
        (": leave out --bootstrap-expect", Flags("--founders ID --bootstrap-expect 3", &["--founders ID"])),
        (
            "use the same port: change the port of one",
            Flags(
                "--http 127.0.0.1:7946 --bind 127.0.0.1:7946",
                &["--http 127.0.0.1:7947 --bind 127.0.0.1:7946"],
            ),
        ),
        (
            "--http-token-file FILE, or listen on",
            Flags(
                "--http 10.0.0.1:7947",
                &[
                    "--http 10.0.0.1:7947 --http-token-file DIR/token",
                    "--http 127.0.0.1:7947",
                    "--http unix:DIR/http",
                ],
            ),
        ),
        (
            "but an observer has none: leave it out",
            Flags("--server etcd --role observer", &["--server etcd", "--role observer"]),
        ),
        (
            "but this agent is an observer: leave it out",
            Flags("--bootstrap-expect 3 --role observer", &["--bootstrap-expect 3", "--role observer"]),
        ),
        ("go together: give both, or none", Test("driver_queries_etcd_over_mutual_tls")),
        ("change the keys at their source", Test("read_only_key_file_points_to_its_source")),
        ("build it with --features tls", Test("driver_queries_etcd_over_mutual_tls")),
        (
            "cannot be read: {error}; specify a file that contains the token",
            Flags("--http-token-file DIR/none", &["--http-token-file DIR/token"]),
        ),
        ("move it above the first header", Test("reports_setting_misplaced_below_table_header")),
        // Host failures, and hosts that do not match the configuration.
        ("cannot be a node name: give one with", Test("node_name_and_state_dir_default_from_host")),
        ("nor XDG_STATE_HOME is set; give --state-dir", Test("default_state_dir_depends_on_user")),
        ("unknown environment variables {0}", Test("rejects_misspelt_environment_variable")),
        ("unknown environment variable: correct it", Test("rejects_misspelt_environment_variable")),
        ("no interface of that name has a usable", Flags("--advertise nope0", &["--advertise lo"])),
        ("no address of this host is in that", Flags("--advertise 203.0.113.0/24", &["--advertise lo"])),
        (
            "was found on this host; specify one with",
            Test("defaults_to_most_reachable_address_of_bound_family"),
        ),
        (
            "no other address was found; name one with",
            Test("defaults_to_most_reachable_address_of_bound_family"),
        ),
        ("this host has no address that others could", Test("late_address_is_picked_up")),
        ("is in use by another agent{}; stop that one", Test("state_directory_is_locked_by_one_agent")),
        (
            "unrelated entry {other:?}: give the agent",
            Test("rejects_open_directory_with_unrelated_files_without_changing_it"),
        ),
        ("part of the path is not a valid directory", Test("unwritable_state_directory_is_reported")),
        ("that file system does not support locks", None),
        ("that file system does not support durable writes", None),
        ("another agent may be running here: choose", Test("port_in_use_error_suggests_fix")),
        ("this host has no such address: specify one", Test("not_yet_assigned_address_is_diagnosed")),
        ("the socket's buffer is small", None),
        ("a queue or the neighbour (ARP) table", None),
        ("a rule of this host's firewall forbids", Test("blocked_egress_is_diagnosed")),
        ("other hosts cannot be reached from the", Test("unroutable_bind_address_is_diagnosed")),
        ("this host has no free port for one more", Test("ephemeral_port_exhaustion_is_diagnosed")),
        ("raise the limit (ulimit -n", Test("agent_keeps_gossiping_and_recovers_from_fd_exhaustion")),
        ("make the state directory writable", Test("full_disk_is_reported_and_blocks_voting_until_freed")),
        ("the watchdog timeout is too short; raise", None),
        (
            "but nothing that is sent to its address",
            Test("unreachable_member_does_not_flap_and_is_logged_once"),
        ),
        // API listeners.
        ("another agent is listening there; choose", listened()),
        ("not permitted to create a socket there", listened()),
        ("not permitted: choose a port above 1023", None),
        ("the path exists and is not a socket", listened()),
        ("this host has no such address: choose", Test("address_in_use_is_reported_immediately")),
        ("whether the existing socket is in use", None),
        ("an API listener stopped unexpectedly", None),
        // Other agents.
        ("give both agents the same --cluster", Test("clusters_with_shared_seeds_never_merge_and_log_why")),
        ("and this agent has no key: give it", strangers()),
        ("it is not encrypted: give the agent there", strangers()),
        ("use the peer's --bind port, not its --http port", Test("joining_api_port_is_diagnosed")),
        ("too many addresses were requested at once", None),
        ("too many join requests are in progress", None),
        ("reaches {other} only over TCP: open", Test("blocked_egress_is_diagnosed")),
        ("only through other agents: open the port", None),
        ("but gossip needs up to {MAX_DATAGRAM}", None),
        // Keys.
        ("{0} is not in the keyring: install", keys()),
        ("{0} is the primary key, used for sending: make another", keys()),
        ("key {0} is listed twice: name it once", file()),
        ("more than {MAX_KEYS} keys: remove those", file()),
        ("the file contains {0} keys: give a file", file()),
        ("keep it in a file that only", Test("suggested_commands_generate_and_list_keys")),
        (
            "was started without gossip keys: give every",
            Test("keys_endpoint_explains_how_to_enable_encryption"),
        ),
        (
            "not start without one; set it with --voter",
            Test("voter_without_ordinal_is_reported_until_it_has_one"),
        ),
        // Queries and bodies.
        (
            "is not KEY=VALUE: write tag=zone=a",
            Request("GET /v1/members?tag=a", "GET /v1/members?tag=zone=a"),
        ),
        (
            "is not a valid duration: write it as 30s",
            Request("GET /v1/members?index=0&wait=30", "GET /v1/members?index=0&wait=30s"),
        ),
        (
            "is too long: wait at most 10m",
            Request("GET /v1/members?index=0&wait=11m", "GET /v1/members?index=0&wait=10m"),
        ),
        (
            "`{key}` is given twice: give it once",
            Request("GET /v1/members?index=0&index=1", "GET /v1/members?index=0"),
        ),
        (
            "`from` and `to` are both {}: name two",
            Test("rejects_ambiguous_unknown_identical_or_missing_member"),
        ),
        ("is not in its own member list yet: retry", None),
        ("requests are already waiting for a change", Test("rejects_long_polls_above_limit")),
        ("too many large responses are waiting", None),
        (
            "invalid value: write {}",
            Request(
                r#"POST /v1/config/set {"tags":{"zone":"\n"}}"#,
                r#"POST /v1/config/set {"tags":{"zone":"a"}}"#,
            ),
        ),
        ("are not allowed: use the command line", Test("cross_origin_write_is_rejected")),
        ("start the agent with --http-allow-host and", Test("unknown_host_header_is_rejected")),
        ("runs inside another program: change", None),
        ("too many gossip key changes at once: try again", None),
        // The server's report.
        (
            "use the cluster id {known}, or move",
            Request(
                r#"PUT /v1/bootstrap/established {"cluster_id":"ID"}"#,
                r#"PUT /v1/bootstrap/established {"cluster_id":"CLUSTER"}"#,
            ),
        ),
        (
            "has no initial member or voter with number {0}: name it by id",
            Request(
                r#"PUT /v1/bootstrap/established {"cluster_id":"CLUSTER","voters":[{"ordinal":9}]}"#,
                r#"PUT /v1/bootstrap/established {"cluster_id":"CLUSTER","voters":[{"id":"ME"}]}"#,
            ),
        ),
        (
            "are the same server: name each voter once",
            Request(
                r#"PUT /v1/bootstrap/established {"cluster_id":"CLUSTER","voters":[{"id":"ME"},{"ordinal":1}]}"#,
                r#"PUT /v1/bootstrap/established {"cluster_id":"CLUSTER","voters":[{"id":"ME"}]}"#,
            ),
        ),
        (
            "two voters have number {0}: give each",
            Request(
                r#"PUT /v1/bootstrap/established {"cluster_id":"CLUSTER","voters":[{"id":"ME"},{"id":"ID","ordinal":1}]}"#,
                r#"PUT /v1/bootstrap/established {"cluster_id":"CLUSTER","voters":[{"id":"ME"},{"id":"ID","ordinal":2}]}"#,
            ),
        ),
        (
            "which all advertise that endpoint: name it",
            Test("voters_with_same_endpoint_are_distinguished_by_id"),
        ),
        (
            "has two numbers: write {number}=ID",
            Command("bootstrap complete --voter 1=1", &["bootstrap complete --voter 1=ME"]),
        ),
        // Operator directives.
        ("run the same command on its own agent", Test("operator_can_override_and_reset")),
        ("move its data directory aside, and pass --i-will", Test("operator_can_override_and_reset")),
        ("cannot be read, trusted or written: run the override", None),
        (
            "{0} is alive, so it cannot be declared gone",
            Test("live_node_can_be_declared_gone_only_after_it_stops"),
        ),
        ("continue only if the agent is permanently gone", None),
        (
            "several members are called {node:?}: specify one of them by id",
            Test("nodes_with_same_name_are_distinguished_by_id"),
        ),
        // Voters.
        ("is an observer, which has no local server", counted()),
        ("agent {0} is not alive: start it first", counted()),
        ("agent {0} is leaving permanently: restart it", counted()),
        ("no new server without data is waiting to", refusals()),
        ("; start those that are not alive", None),
        ("; see the server's log if this persists", None),
        ("plan has expired: ask", Test("applying_plan_requires_its_single_use_ticket")),
        ("possibly by another agent: choose another --http", Test("address_in_use_is_reported_immediately")),
        ("the server holds data: pass --rewrite", Test("exec_renders_files_only_until_server_has_data")),
        ("without an answer: check that the peer is a chronik-agent", None),
        ("only accepted from the agents of voters: run", unasked()),
        ("agent {node} is not alive: start it", unasked()),
        ("specify one by the part after the `/` in {all}", unasked()),
        ("this agent has no --server: run the command", unasked()),
        ("this agent does not manage a server: start it with", unasked()),
        ("too many membership change requests are queued", None),
        ("{change}: {error}; retry in a moment", None),
        ("did not respond within {} s: retry", None),
        ("or the leader has no agent: start", recovered()),
        ("as a single-node cluster: use the server's", None),
        ("this agent is not ready: retry", None),
        ("this is the agent of {}: run the command on", recovered()),
        ("and its server may still be running", recovered()),
        (
            "stop it before adopting cluster",
            Test("test_one_restored_server_does_not_displace_a_running_cluster"),
        ),
        ("will be lost: confirm with", recovered()),
        ("start it with --server, or remove the server", Command("leave --for-good", &["leave"])),
        // Commands.
        (
            "invalid number of members `{count}`; write members=3",
            Command("wait --for members=x", &["wait --for members=1"]),
        ),
        ("give its path with --output", Test("exec_writes_template_file")),
        (
            "; name another file, or -",
            Command(
                "debug bundle --output DIR/none/x",
                &["debug bundle --output DIR/x", "debug bundle --output -"],
            ),
        ),
        ("install it, or leave out --server", Test("demo_starts_and_stops_real_etcd")),
        ("without knowing its data directory: name it", Test("exec_reports_its_errors")),
        ("start its agent with --endpoint {flag}", Test("command_suggested_by_exec_adds_missing_endpoint")),
        ("append `| tojson` if the output is", Test("node_name_cannot_inject_into_rendered_config")),
        ("exists: ask one of its {voters} voters", None),
        ("start it with its data, never initialise", None),
        // The local server.
        (
            "is member {}, which no agent knows",
            Test("server_at_unadvertised_address_is_not_treated_as_local"),
        ),
        ("is the local server of agent {}: point --server", Test("driver_detects_server_of_other_agent")),
        ("announces no peer address: start it with --endpoint", None),
        ("add `admit` and `remove` hooks next to", Test("etcd_grows_and_shrinks_via_hooks")),
        ("answered for two servers, {0} and {1}", driven()),
        ("answered with more than {0} bytes", driven()),
        ("answered with status {0}: look at", driven()),
        ("sent an incomplete response ({0}): look at", driven()),
        ("cannot be reached over TLS ({0}): look at", Test("driver_queries_etcd_over_mutual_tls")),
        ("cannot be reached ({0}): start the server", driven()),
        ("failed ({0}): run it by hand", Test("hanging_flooding_or_failing_hook_is_harmless_and_killed")),
        ("gave no answer within {} s: look at", driven()),
        ("has no leader: start a majority of the", recovered()),
        ("redirects to {0:?}: set --server", driven()),
        ("refused the request ({0}): look at the server's log", None),
        ("or the server was removed from its cluster", Test("failed_nats_server_is_replaced")),
        ("agent advertises no `{name}` endpoint: run it", Test("server_kind_supplies_default_endpoints")),
        ("no named server may bootstrap", Test("join_only_member_cannot_displace_founders")),
        ("the server has no leader: check", Test("test_voter_without_a_leader_is_not_healthy")),
        ("etcd ignores --{key} because", None),
        (
            "a running voter can be removed once replication has caught up",
            Test("test_removal_waits_for_replicas"),
        ),
        ("cannot transfer leadership; restart the leader", None),
        ("it was removed from the cluster; stop it", None),
        ("missed a membership change", Test("test_double_missed_change")),
        ("Chronik has no leader; start", None),
        (
            "does not advertise the raft, kafka and wal endpoints",
            Test("server_kind_supplies_default_endpoints"),
        ),
        ("Chronik cannot transfer leadership", Test("test_real_lifecycle")),
        ("both claim to be the leader", Test("second_leader_or_unknown_member_blocks_changes")),
        ("lost its Raft log in a restart", Test("test_double_forgotten_log")),
        ("accepted but not committed", Test("test_double_forgotten_log")),
        ("cannot authenticate the agent ({0})", Test("test_credentials_on_a_running_cluster")),
        ("JetStream has no leader; start", None),
        ("the server requires TLS; use tls://", Test("test_connection_errors_are_unknown")),
        ("the server does not offer TLS", Test("test_connection_errors_are_unknown")),
        ("this host's clock is behind", None),
        ("the cluster needs at least two nodes", None),
        ("the node requires inter-node TLS", Test("test_connection_errors_name_their_cause")),
        ("has no majority of in-sync replicas", Test("plans_never_lose_quorum_or_last_replica")),
        ("Mnesia reports a network partition", None),
        ("the node is starting, stopping or waiting", None),
        ("the node is waiting for a second node", None),
        ("must monitor exactly one master", None),
        ("no master accepts writes", Test("test_replace_every_host")),
        ("has more than two lines", None),
        ("remove any rename-command", Test("test_access_errors_are_unknown")),
        ("is not running; start it", Test("test_sentinels_are_corrected_and_limit_the_tolerance")),
        ("monitors several masters", None),
        ("check its replica-announce-ip", None),
        ("is still connected to the master", None),
        ("the port requires TLS", Test("test_tls_mismatch_is_unknown")),
        ("the port does not use TLS", Test("test_tls_mismatch_is_unknown")),
        ("although its election port is open", Test("test_member_with_a_closed_client_port_is_not_replaced")),
        ("it runs standalone; set", None),
        ("set `4lw.commands.whitelist", Test("test_connection_errors_are_unknown")),
        ("ReconfigDisabled: set", None),
        ("SessionClosedRequireAuth: add", None),
        (
            "warning: no data directory is known",
            Test("exec_without_data_directory_warns_unless_server_is_known"),
        ),
        ("or delete that file to use {named}", Test("chronik_template_keeps_default_data_directory")),
        ("a node's id is derived from its key: use", None),
        ("for non-root users; change it with --state-dir", None),
        ("; use the same value on every node", None),
        ("set the agent's address with --http", None),
        ("without a terminal; pass --yes", None),
        ("set TMPDIR to another directory", None),
        ("bind [::] for both", Test("rejects_address_family_the_socket_does_not_support")),
        (
            "run `systemctl restart",
            Test("sighup_applies_reloadable_settings_and_lists_those_needing_restart"),
        ),
        ("the seed addresses from a discovery provider are incomplete: see", None),
        ("has not been polled yet; retry", None),
    ]
}

/// Returns true if a source line has a string that gives advice.
fn gives_advice(line: &str) -> bool {
    let verbs: Vec<&str> = ADVICE_VERBS.split_whitespace().collect();
    let begins = |rest: &str| {
        let rest = rest.strip_prefix("and ").unwrap_or(rest);
        let is_bare_retry = rest.starts_with("retry,") || rest.starts_with("retry\"");
        is_bare_retry || rest.split(' ').next().is_some_and(|word| verbs.contains(&word))
    };
    let after = |mark: &str| line.split(mark).skip(1).any(begins);
    line.contains('"') && (after(": ") || after("; "))
}

#[test]
fn every_advice_message_has_table_row_and_test() {
    let test = |(piece, row)| match row {
        AdviceCoverage::Test(name) => (piece, Some(name)),
        AdviceCoverage::Flags(..)
        | AdviceCoverage::Command(..)
        | AdviceCoverage::Request(..)
        | AdviceCoverage::None => (piece, None),
    };
    let is_meant = |line: &str| gives_advice(line) && !names_a_command(line);
    check_rows(&rows().into_iter().map(test).collect::<Vec<_>>(), is_meant);
}

/// Returns the longest part of a message fragment without placeholders, which appears verbatim in the output.
fn longest_literal_part(piece: &str) -> &str {
    let parts = piece.split(['{', '}']).step_by(2);
    parts.max_by_key(|part| part.len()).unwrap()
}

#[test]
fn suggested_flags_are_accepted() {
    let dir = TestDir::new();
    dir.private_file("token", "0123456789abcdef0123456789abcdef");
    std::os::unix::fs::symlink("/bin/true", dir.0.join("members")).unwrap();
    // Use a running agent's state directory, so that the check treats the ports as that agent's own: another test may
    // be using the ports that a message suggests.
    let agent = start_alone(&[]);
    let state = agent.dir.0.join("state").display().to_string();
    let check = |flags: &str| {
        let flags = flags.replace("ID", NODE).replace("DIR", dir.0.to_str().unwrap());
        let own = ["--check", "--state-dir", &state, "--bind", "127.0.0.1"];
        let own = if flags.contains("--bind") { &own[..3] } else { &own };
        run(own.iter().copied().chain(flags.split_whitespace()))
    };
    for (piece, row) in rows() {
        let AdviceCoverage::Flags(wrong, right) = row else { continue };
        let refused = check(wrong);
        assert!(
            refused.code == 64 && refused.stderr.contains(longest_literal_part(piece)),
            "{wrong}: {refused:?}"
        );
        for right in right {
            let taken = check(right);
            assert_eq!((taken.code, taken.stderr.as_str()), (0, ""), "{right}");
        }
    }
}

/// Starts an agent that bootstraps a single-node cluster. Returns it with a function that fills in the placeholders of
/// a test input.
fn start_single_founder() -> (AgentProcess, impl Fn(&str) -> String) {
    let agent = start_alone(&[]);
    let answer = wait_until(&agent, PEEK_DECISION_PATH, |answer| answer["decision"] == "bootstrap");
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    let me = text(&agent.get("/v1/self").json()["id"]);
    let (cluster, dir) = (text(&answer["cluster_id"]), agent.dir.0.display().to_string());
    let fill = move |text: &str| {
        text.replace("CLUSTER", &cluster)
            .replace("DIR", &dir)
            .replace("ME", &me)
            .replace("\"ID\"", &format!("{NODE:?}"))
    };
    (agent, fill)
}

#[test]
fn suggested_requests_are_accepted() {
    let (agent, fill) = start_single_founder();
    let ask = |request: &str| {
        let request = fill(request);
        let mut words = request.splitn(3, ' ');
        let (method, path, body) = (words.next().unwrap(), words.next().unwrap(), words.next().unwrap_or(""));
        let kind = if body.is_empty() { "" } else { "Content-Type: application/json\r\n" };
        agent.send(&format!("{method} {path} HTTP/1.1\r\nHost: localhost\r\n{kind}"), body)
    };
    for (piece, row) in rows() {
        let AdviceCoverage::Request(wrong, right) = row else { continue };
        let (_, detail) = ask(wrong).problem();
        assert!(detail.contains(longest_literal_part(piece)), "{wrong}: {detail}");
        let taken = ask(right);
        assert_eq!(taken.status(), 200, "{right}: {}", taken.body);
    }
}

#[test]
fn suggested_commands_succeed() {
    for (piece, row) in rows() {
        let AdviceCoverage::Command(wrong, right) = row else { continue };
        let (agent, fill) = start_single_founder();
        let at = agent.http_flag();
        let say = |command: &str| run(fill(command).split(' ').chain([at.as_str()]));
        let refused = say(wrong);
        assert!(
            refused.code != 0 && refused.stderr.contains(longest_literal_part(piece)),
            "{wrong}: {refused:?}"
        );
        for right in right {
            let taken = say(right);
            assert_eq!(taken.code, 0, "{right}: {taken:?}");
        }
    }
}

#[test]
fn tag_and_endpoint_counts_are_limited() {
    for (flag, value) in [("--tag", "=a"), ("--endpoint", "=:1")] {
        let check = |count: usize| {
            let given = (0..count).flat_map(|n| [flag.to_owned(), format!("n{n}{value}")]);
            run(CHECK_FLAGS.map(str::to_owned).into_iter().chain(given))
        };
        let refused = check(65);
        let (_, max) = refused.stderr.split_once("the maximum is ").unwrap_or_else(|| panic!("{refused:?}"));
        let max = max.split(':').next().unwrap().parse().unwrap();
        assert_eq!((check(max).code, check(max + 1).code), (0, 64));
    }
}

#[test]
fn datacenter_takes_the_place_of_one_tag() {
    let check = |count: usize| {
        let tags = (0..count).map(|number| format!("--tag=k{number}=v"));
        run(CHECK_FLAGS.map(str::to_owned).into_iter().chain(tags).chain(["--datacenter=east".to_owned()]))
    };
    let refused = check(64);
    assert!(refused.code == 64 && refused.stderr.contains("remove one --tag"), "{refused:?}");
    assert_eq!(check(63).code, 0);
}

#[test]
fn rejects_misspelt_environment_variable() {
    let check = |name: &str| {
        CliOutput::from(
            agent_command().args(CHECK_FLAGS).arg("--bootstrap-expect=3").env(name, "x").output().unwrap(),
        )
    };
    let refused = check("CHRONIK_AGENT_CLUSTR");
    let correct = refused.stderr.split('`').nth(1).unwrap_or_else(|| panic!("{refused:?}"));
    assert_eq!((refused.code, correct), (64, "CHRONIK_AGENT_CLUSTER"));
    assert!(check(correct).stdout.starts_with("cluster     x\n"));
    assert_eq!(check("SOMETHING_ELSE").code, 0);
}

fn keygen() -> String {
    run(["keygen"]).stdout
}

#[test]
fn key_file_is_accepted_after_suggested_fixes() {
    let dir = TestDir::new();
    let check = |keys: &[String]| {
        let file = dir.private_file("keys", &keys.concat());
        run(CHECK_FLAGS.into_iter().chain(["--encrypt-key-file", &file]))
    };
    let keys: Vec<String> = (0..9).map(|_| keygen()).collect();
    let twice = check(&[keys[0].clone(), keys[0].clone()]);
    assert!(twice.code == 64 && twice.stderr.contains("is listed twice: name it once"), "{twice:?}");
    let one = check(&keys[..1]);
    assert_eq!(one.code, 0, "{one:?}");
    let many = check(&keys);
    assert!(many.code == 64 && many.stderr.contains("more than 8 keys: remove those"), "{many:?}");
    assert_eq!(check(&keys[..8]).code, 0);

    let agent = AgentProcess::start(&["--encrypt-key-file", &dir.private_file("own", &keys[0])]);
    let install = |keys: &[String]| {
        run(["keys", "install", &agent.http_flag(), &dir.private_file("new", &keys.concat())])
    };
    let several = install(&keys[1..3]);
    assert!(
        several.code == 1 && several.stderr.contains("give a file with only the key to install"),
        "{several:?}"
    );
    assert_eq!(install(&keys[1..2]).code, 0);
}

#[test]
fn agent_joins_once_given_gossip_key() {
    let dir = TestDir::new();
    let key = dir.private_file("key", &keygen());
    let (addrs, _) = addrs(2);
    let keyed = start("keyed", &addrs[0], &["--encrypt-key-file", &key]);
    let open = start("open", &addrs[1], &[]);
    let heard = |agent: &AgentProcess, wanted: &str| {
        poll_until(TIMEOUT, || {
            let last = agent.get("/v1/info").json()["encryption"]["last_undecryptable"].to_string();
            last.contains(wanted).then_some(()).ok_or(last)
        });
    };
    assert_eq!(run(["join", &open.http_flag(), &addrs[0]]).code, 1);
    heard(&keyed, "it is not encrypted: give the agent there the cluster's --encrypt-key-file");
    assert_eq!(run(["join", &keyed.http_flag(), &addrs[1]]).code, 1);
    heard(&open, "it is encrypted, and this agent has no key: give it the cluster's --encrypt-key-file");
    drop(open);
    let open = start("open", &addrs[1], &["--encrypt-key-file", &key]);
    assert_eq!(run(["join", &open.http_flag(), &addrs[0]]).code, 0);
    poll_until(TIMEOUT, || all_list_members([&keyed, &open], &[("keyed", "alive"), ("open", "alive")]));
}

#[test]
fn voters_with_same_endpoint_are_distinguished_by_id() {
    let places = agent_slots(2);
    let seeds = seeds(&places);
    let flags = ["--join", &seeds, "--bootstrap-expect", "2", "--endpoint", "raft=10.0.0.9:5001"];
    let agents = [places[0].start(&flags), places[1].start(&flags)];
    let met = |answer: &Value| answer["decision"] == "bootstrap";
    let cluster = wait_until(&agents[0], PEEK_DECISION_PATH, met)["cluster_id"].clone();
    let report = |voters: Value| {
        let report = json!({"cluster_id": cluster, "voters": voters});
        agents[0].put("/v1/bootstrap/established", &report.to_string())
    };
    let (status, detail) = report(json!([{"endpoint": {"raft": "10.0.0.9:5001"}}])).problem();
    assert!(status == 409 && detail.contains("all advertise that endpoint: name it by id"), "{detail}");
    let ids = agents.each_ref().map(|agent| json!({"id": agent.get("/v1/self").json()["id"]}));
    assert_eq!(report(json!(ids)).status(), 200);
}

#[test]
fn live_node_can_be_declared_gone_only_after_it_stops() {
    let places = agent_slots(2);
    let seeds = seeds(&places);
    let flags = ["--join", &seeds, "--bootstrap-expect", "3"];
    let (first, mut second) = (places[0].start(&flags), places[1].start(&flags));
    poll_until(TIMEOUT, || all_list_members([&first], &[("node-1", "alive"), ("node-2", "alive")]));
    let id = second.get("/v1/self").json()["id"].as_str().unwrap().to_owned();
    let vouch = || run(["bootstrap", "vouch", "--gone", &id, "--yes", &first.http_flag()]);
    let refused = vouch();
    assert!(refused.code == 1 && refused.stderr.contains("stop it first, and then retry"), "{refused:?}");
    second.kill();
    poll_until(TIMEOUT, || all_list_members([&first], &[("node-1", "alive"), ("node-2", "failed")]));
    assert_eq!(vouch().code, 0);
}

#[test]
fn nodes_with_same_name_are_distinguished_by_id() {
    let (addrs, seeds) = addrs(3);
    let [first, twin, other] =
        std::array::from_fn(|n| start(["first", "twin", "twin"][n], &addrs[n], &["--join", &seeds]));
    let both = |members: &Value| members["members"].as_array().unwrap().len() == 3;
    wait_until(&first, "/v1/members", both);
    let refused = run(["forget", "twin", "--yes", &first.http_flag()]);
    assert_eq!(refused.code, 1);
    let (_, named) =
        refused.stderr.split_once("specify one of them by id: ").unwrap_or_else(|| panic!("{refused:?}"));
    for agent in [&twin, &other] {
        let id = agent.get("/v1/self").json()["id"].as_str().unwrap().to_owned();
        assert!(named.contains(&id), "{named}");
        // The command now fails because the member is alive, which shows that the id identified it.
        let meant = run(["forget", &id, "--yes", &first.http_flag()]);
        assert!(meant.stderr.contains("is alive: stop its agent first"), "{meant:?}");
    }
}
