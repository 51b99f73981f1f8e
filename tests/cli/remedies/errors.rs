//! Tests the HTTP problem documents and command-line errors that name a `chronik-agent` command. Each test causes the
//! problem for real, runs the command from the message, and checks that the problem is resolved. A message without a
//! row in the table fails the check.

use std::{
    collections::BTreeSet,
    fs,
    path::Path,
    process::{Command, Stdio},
    time::Duration,
};

use chronik_core::suggestion::Suggestion;
use serde_json::{Value, json};

use super::CHECK_FLAGS;
use crate::{
    api::bootstrap::{PEEK_DECISION_PATH, agent_slots, wait_until},
    support::{
        cluster::{addrs, all_list_members, start},
        process::{AgentProcess, CliOutput, TestDir, agent_command, run},
        wait::poll_until,
    },
};

const EXIT_USAGE: i32 = 64;

/// The way a message is tested.
enum MessageCoverage {
    /// The name of the test that covers the message.
    Test(&'static str),
    /// No test: the message rejects nothing, and only says where to find more information.
    Informational,
}

/// Returns a fragment of each message, as written in the source, with the way it is tested.
#[expect(clippy::too_many_lines, reason = "one table")]
fn coverage_table() -> Vec<(&'static str, MessageCoverage)> {
    use MessageCoverage::{Informational, Test};
    let members = || Test("suggested_command_lists_valid_ids_and_names");
    let keys = || Test("suggested_command_generates_a_valid_key");
    let key_ids = || Test("suggested_command_lists_valid_key_ids");
    let added = || Test("test_keyless_cluster_admits_on_request");
    let recovered = || Test("test_recovery_from_lost_quorum_and_backups");
    let replaced = || Test("test_suggested_commands_repair_the_cluster");
    let judged = || Test("refusal_states_cause_and_fix");
    let no_cluster = || Test("suggested_command_explains_why_no_cluster_is_known");
    let known_ids = || Test("suggested_command_lists_known_clusters_and_agents");
    let succeeded = || Test("test_voters_replace_by_hand");
    vec![
        (
            "the voters have not made this host the creator: see",
            Informational,
        ),
        ("has not reported data yet: see", Informational),
        ("has not caught up since its start: see", Informational),
        (
            "this host is drained, and keeps its turn",
            Test("drained_server_keeps_the_turn_until_the_drain_is_cancelled"),
        ),
        (
            "a maintenance turn drains this host until it ends",
            Test("drain_of_another_turn_is_not_cancelled"),
        ),
        ("has no seat yet: see", Informational),
        ("mount the right volume, or see", Informational),
        (
            "repeat the command once `chronik-agent health --for caught-up` passes",
            Test("host_goes_only_while_most_copies_stay"),
        ),
        ("no seat has data for it to copy: see", Informational),
        (
            "`chronik-agent bootstrap create` on one host",
            Test("status_gives_the_command_when_the_creator_is_lost"),
        ),
        (
            "to put a drained host back in service",
            Test("host_draining_ends_with_the_drain"),
        ),
        ("the agents keep as many voters as", succeeded()),
        ("the cluster keeps its {0} voters", succeeded()),
        ("Fix what `chronik-agent discovery` shows", Informational),
        (
            "`chronik-agent status` checks the servers themselves",
            Informational,
        ),
        (
            "finds no host; `chronik-agent status` has the fix",
            Informational,
        ),
        (
            "`chronik-agent discover SPEC` tries out another",
            Test("test_mistyped_tag_is_a_problem_and_the_right_one_is_none"),
        ),
        (
            "fix the lookup that `chronik-agent discovery` shows",
            Informational,
        ),
        (
            "Suggestion::Vouch(&addrs)",
            Test("wait_for_older_instances_ends_with_each_of_its_fixes"),
        ),
        (
            "otherwise run `chronik-agent leave --for-good` on",
            Test("vote_of_a_host_that_leaves_for_good_passes_on_without_any_flag"),
        ),
        ("{obstacle}: see `chronik-agent discovery`", Informational),
        (
            "`chronik-agent voters renew` on any one host",
            Test("crashed_founders_are_replaced_by_one_command_that_keeps_the_cluster"),
        ),
        ("most voters are out of reach: see", Informational),
        ("so most voters may still run: see", Informational),
        (
            "repair the provider that `chronik-agent discovery` shows",
            Informational,
        ),
        (
            "and may still have a quorum: upgrade it as",
            Test("test_host_that_skips_a_release_cannot_start_a_second_quorum"),
        ),
        ("this agent knows no cluster: see", Informational),
        (
            "a server lists the voters, so the agents cannot: see",
            Informational,
        ),
        (
            "`chronik-agent bootstrap reset --i-will-lose-data` on this host; otherwise",
            Test("test_expired_voter_without_a_key_waits_until_it_is_reset"),
        ),
        (
            "to keep the former voters instead, run",
            Test("test_pending_recovery_is_cancelled"),
        ),
        ("is generated from the same definitions as", Informational),
        ("a majority of the voters must agree", Informational),
        (
            "is not a voter: `chronik-agent status` lists",
            Informational,
        ),
        ("is not a live agent with the role `server`", Informational),
        (
            "is alive: run `chronik-agent leave --for-good` on it instead",
            succeeded(),
        ),
        ("the voters have not changed, because", succeeded()),
        (
            "run `chronik-agent config reload` to reload",
            Test("invalid_config_file_changes_nothing"),
        ),
        (
            "run `chronik-agent clone detach`",
            Test("test_copies_wait_and_become_an_independent_cluster"),
        ),
        (
            "no server with data is waiting here",
            Test("test_copies_wait_and_become_an_independent_cluster"),
        ),
        (
            "run `chronik-agent clone rejoin`",
            Test("test_copy_with_the_seeds_of_its_original_stays_a_copy_until_it_rejoins"),
        ),
        (
            "run `chronik-agent clone resume`",
            Test("test_unclear_copy_waits_until_it_is_declared_moved"),
        ),
        (
            "run `chronik-agent backup restore`",
            Test("test_one_command_recovers_from_a_spare_and_the_old_majority_stays_down"),
        ),
        (
            "run `chronik-agent backup now`",
            Test("test_full_store_is_reported_and_keeps_its_backups"),
        ),
        (
            "`chronik-agent backup reinstate`",
            Test("test_stopped_cluster_is_replaced_only_by_name_and_can_be_reinstated"),
        ),
        ("the agent cannot query the local server: `", Informational),
        ("shows the cluster's progress", Informational),
        (
            "use the file from `chronik-agent secrets create`",
            Test("test_secrets_are_private_and_checked"),
        ),
        (
            "`chronik-agent secrets export FILE`",
            Test("test_backup_key_added_by_hand_is_reported_and_exported"),
        ),
        (
            "`chronik-agent secrets continue FILE",
            Test("test_leaked_secrets_are_replaced_with_a_host_down"),
        ),
        ("shows any obstacle", Informational),
        (
            "is a standalone server",
            Test("test_debians_etcd_data_blocks_a_bootstrap_but_not_a_join"),
        ),
        (
            "when the work is done, run",
            Test("test_fleet_lock_is_held_until_its_owner_releases_it"),
        ),
        (
            "if that client is gone, run",
            Test("test_fleet_lock_is_held_until_its_owner_releases_it"),
        ),
        (
            "to end it sooner, run",
            Test("maintenance_mode_outlives_the_agent_that_started_it"),
        ),
        ("--require-encryption needs --encrypt-key-file", keys()),
        ("{error}; `chronik-agent members` lists the ids", members()),
        ("a UUID as `chronik-agent members` prints it", members()),
        ("with the ids that `chronik-agent members` lists", members()),
        ("no member is called {node:?}", members()),
        ("no node {0} is known here", members()),
        ("unknown agent {unknown}", members()),
        ("no server {0} is known", members()),
        ("with a key as `chronik-agent keygen` prints it", keys()),
        (
            "with an id as `chronik-agent keys list` shows it",
            key_ids(),
        ),
        ("invalid key id: write eight", key_ids()),
        ("line {0} is not a valid key: write", keys()),
        ("there is no key in it", keys()),
        (
            "no node runs at {}",
            Test("test_interrupted_bootstrap_completes"),
        ),
        (
            "with `chronik-agent bootstrap complete`",
            Test("operator_can_override_and_reset"),
        ),
        (
            "no cluster is known here: bootstrap one first",
            no_cluster(),
        ),
        (
            "a UUID as `chronik-agent bootstrap` prints it",
            no_cluster(),
        ),
        (
            "unknown command `{0}`",
            Test("unknown_command_error_points_to_command_list"),
        ),
        (
            "so it cannot set the voter list",
            Test("operator_voter_list_is_refused_on_host_that_is_neither_founder_nor_voter"),
        ),
        (
            "if that peer is gone or unrelated",
            Test("seed_with_newer_protocol_blocks_bootstrap_until_declared_gone"),
        ),
        ("is not an active cluster on this agent", known_ids()),
        ("{0} is not a server or seed address that", known_ids()),
        (
            "{0} is alive: stop its agent first",
            Test("suggested_commands_forget_member"),
        ),
        (
            "{0} is this agent, which is running",
            Test("suggested_commands_forget_member"),
        ),
        (
            "an older copy would undo bootstrap votes",
            Test("fault_ends_by_a_reset"),
        ),
        (
            "invalid JSON ({0})",
            Test("certificate_verifies_offline_and_detects_tampering"),
        ),
        (
            "the file has no `certificate`",
            Test("certificate_verifies_offline_and_detects_tampering"),
        ),
        (
            "in which nodes had no keys",
            Test("old_record_ends_by_a_reset"),
        ),
        (
            "state directory was copied or rolled back",
            Test("key_was_copied_ends_by_a_reset"),
        ),
        (
            "the limit on stored overrides has been reached",
            Test("overrides_beyond_limit_are_refused_until_reset"),
        ),
        ("knows no cluster that has formed: see", recovered()),
        ("is the leader, so quorum is not lost", recovered()),
        ("keep the most up-to-date server", recovered()),
        ("first restore the quorum as", Informational),
        ("follow the advice of `", Informational),
        ("unless `exec` restarts the server of", recovered()),
        (
            "`chronik-agent status` shows whether the cluster has a leader",
            Informational,
        ),
        (
            "the recovery continues; `chronik-agent status`",
            Informational,
        ),
        ("Run `chronik-agent status` for the fix", Informational),
        ("which says whether the data must stay", Informational),
        ("keep this copy while {voter} is a voter", Informational),
        (
            "on another voter's host, which says how {me} is replaced",
            Test("test_advice_has_its_consent_flag_from_the_start"),
        ),
        (
            "`chronik-agent voters recover` on the host with the newest data",
            recovered(),
        ),
        ("several agents are called {node:?}", added()),
        ("no agent or member is called {node:?}", added()),
        ("the name is too long for a node name", added()),
        (
            "start it through `chronik-agent exec`, or send its data status with PUT /v1/server before",
            added(),
        ),
        ("no agent {0} is known here", judged()),
        ("is not in the cluster's member list: see", judged()),
        ("any change already started continues", Informational),
        (
            "\"run `chronik-agent bootstrap` and follow its advice\"",
            Test("voters_differ_ends_with_the_next_report"),
        ),
        (
            "the state file is unusable, so this agent",
            Test("fault_ends_by_a_reset"),
        ),
        ("the local server is not a voter: see", Informational),
        ("only the servers' agents manage voters: see", Informational),
        ("is neither a voter nor a learner: see", Informational),
        ("this host is not a voter yet: see", Informational),
        ("this host is not a voter: see", Informational),
        (
            "the local server has not reported any members yet",
            Informational,
        ),
        ("is in this agent's cluster: see", Informational),
        (
            "number {number} of `chronik-agent discovery`",
            Informational,
        ),
        (
            "have the same cluster name: run `chronik-agent bootstrap` for details",
            Informational,
        ),
        (
            "compare the key ids in `chronik-agent info` on both",
            Informational,
        ),
        ("and give every agent --encrypt-key-file", Informational),
        (
            "no quorum: `chronik-agent bootstrap` shows what it is waiting for",
            Informational,
        ),
        ("the server does not respond: see", Informational),
        (
            "remove the setting; if the majority is lost",
            Test("test_etcd_forms_one_cluster_from_files_variables_and_wrappers"),
        ),
        (
            "or take over an existing cluster with",
            Test("test_adopted_etcd_resumes_and_recovers_with_its_original_file"),
        ),
        (
            "and fix what `chronik-agent voters` reports there",
            Informational,
        ),
        (
            "stop it, move its data directory aside",
            Test("test_server_in_a_cluster_of_its_own"),
        ),
        (
            "remove that voter with the server's own",
            Test("reinstalled_host_waits_until_its_old_voter_is_removed"),
        ),
        (
            "restore the current data of {hosts}",
            Test("held_back_voter_counts_again_with_its_current_data"),
        ),
        (
            "if all servers were restored, run",
            Test("test_restored_snapshot_runs_after_one_adopt"),
        ),
        (
            "cannot adopt the restored data while a second cluster",
            Test("refused_adoption_abandons_no_cluster"),
        ),
        (
            "it runs in single-node mode",
            Test("test_double_unknown_replies_are_named"),
        ),
        (
            "the system account must list the agent's user",
            Test("test_operator_repairs_and_resizes_the_cluster"),
        ),
        (
            "or send its data status with PUT /v1/server",
            Test("test_reverted_agent_asks_its_server_to_report"),
        ),
        (
            "`chronik-agent status` names that data",
            Test("test_turn_beside_a_topic_with_one_replica_needs_consent"),
        ),
        (
            "`chronik-agent bootstrap` there says why it cannot yet",
            Informational,
        ),
        (
            "`chronik-agent bootstrap` says why it cannot yet",
            Informational,
        ),
        (
            "the key change did not finish within {} s: check with",
            Informational,
        ),
        (
            "start it through `chronik-agent exec` on {hosts}",
            Test("tutorial_output_matches_page"),
        ),
        (
            "so run `chronik-agent status` and follow its advice",
            Informational,
        ),
        (
            "the output of `chronik-agent maintenance token`",
            Test("turn_password_allows_only_fleet_lock_requests"),
        ),
        (
            "`chronik-agent maintenance restart",
            Test("test_advice_waits_for_the_copy_and_outlasts_the_agents"),
        ),
        (
            "may now depend on its server",
            Test("test_fleet_lock_drains_first_and_is_checked_again_when_repeated"),
        ),
        (
            "this request is cancelled",
            Test("test_failed_update_cancels_the_queued_commands"),
        ),
        ("{journal}, and run `chronik-agent --check", Informational),
        ("Suggestion::AddVoter", added()),
        ("Suggestion::RemoveVoter", judged()),
        ("Suggestion::ReplaceVoter", replaced()),
        ("Suggestion::Recover", recovered()),
        (
            "Suggestion::Forget",
            Test("member_failed_ends_with_the_printed_command_despite_a_namesake"),
        ),
        ("Suggestion::Join", Informational),
        (
            "Suggestion::ReleaseTurn",
            Test("test_host_that_does_not_come_back_stops_the_rollout"),
        ),
        (
            "Suggestion::AcquireTurn",
            Test("test_double_tolerance_follows_the_in_sync_replicas"),
        ),
        (
            "Suggestion::Restart",
            Test("test_advice_waits_for_the_copy_and_outlasts_the_agents"),
        ),
        (
            "Suggestion::Restore(",
            Test("test_garbage_stops_nothing_and_a_plain_snapshot_can_be_undone"),
        ),
        (
            "Suggestion::RestoreOver",
            Test("test_orderly_shutdown_under_writes_loses_nothing"),
        ),
        (
            "Suggestion::Adopt",
            Test("test_cluster_is_restored_from_a_spare"),
        ),
        (
            "Suggestion::Override",
            Test("test_status_advice_restarts_a_stalled_bootstrap"),
        ),
        (
            "Suggestion::Reset",
            Test("refused_override_has_no_effect_and_can_be_cancelled"),
        ),
        (
            "Suggestion::Resolve",
            Test("status_names_both_clusters_of_a_split_brain"),
        ),
        (
            "Suggestion::Vouch",
            Test("suggested_commands_forget_member"),
        ),
        (
            "`chronik-agent {verb}{rest}`",
            Test("suggested_commands_pass_a_shell_and_the_command_line"),
        ),
        (
            "restart the server through `exec`, and run",
            Test("test_double_tolerance_follows_the_in_sync_replicas"),
        ),
        (
            " --force`",
            Test("test_recovery_beside_neighbours_needs_force"),
        ),
        (
            "unless a restart is under way, run",
            Test("service_that_is_drained_everywhere_degrades_the_cluster"),
        ),
    ]
}

/// Appends the path and contents of every file with this extension under `folder` to `found`.
fn sources(folder: &Path, extension: &str, found: &mut Vec<(String, String)>) {
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            sources(&path, extension, found);
        } else if path.extension().is_some_and(|kind| kind == extension) {
            found.push((
                path.display().to_string(),
                fs::read_to_string(&path).unwrap(),
            ));
        }
    }
}

/// Returns the names of all Rust and conformance tests.
pub(crate) fn all_test_names() -> BTreeSet<String> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut files = Vec::new();
    ["src", "tests"]
        .iter()
        .for_each(|folder| sources(&root.join(folder), "rs", &mut files));
    let mut python = Vec::new();
    sources(&root.join("tests/conformance"), "py", &mut python);
    let python = python.iter().flat_map(|(_, text)| text.lines());
    let python = python.filter_map(|line| line.strip_prefix("def ")?.split_once('('));
    let names = files.iter().flat_map(|(_, text)| text.split("fn ").skip(1));
    names
        .filter_map(|after| after.split_once("()"))
        .chain(python)
        .map(|(name, _)| name.to_owned())
        .collect()
}

/// Returns the lines of a source file without comments and unit tests, joining each continued string literal into one
/// line.
fn lines(text: &str) -> Vec<String> {
    let text = text.split("\n#[cfg(test)]\nmod tests {").next().unwrap();
    let joined = text
        .split("\\\n")
        .map(str::trim_start)
        .collect::<Vec<_>>()
        .concat();
    let lines = joined
        .lines()
        .map(str::trim_start)
        .filter(|line| !line.starts_with("//"));
    lines.map(str::to_owned).collect()
}

/// Returns every source line that may hold a user-facing message, with its file's path. Skips `reason.rs`, whose
/// messages have their own table.
fn product_source_lines() -> Vec<(String, String)> {
    let mut files = Vec::new();
    sources(
        &Path::new(env!("CARGO_MANIFEST_DIR")).join("src"),
        "rs",
        &mut files,
    );
    let is_searched = |path: &String| {
        !["/reason.rs", "/tests.rs"]
            .iter()
            .any(|end| path.ends_with(end))
    };
    files.retain(|(path, _)| is_searched(path));
    let each = files
        .iter()
        .flat_map(|(path, text)| lines(text).into_iter().map(|line| (path.clone(), line)));
    each.collect()
}

/// Keeps advice tested. Each row of the coverage table pairs a fragment of a message in `src` with the test that runs
/// the command which the message suggests.
#[test]
fn every_message_naming_a_command_has_table_row_and_test() {
    let table = coverage_table();
    let mut messages = product_source_lines();
    messages
        .retain(|(_path, line)| line.contains("`chronik-agent ") || line.contains("Suggestion::"));

    let mut without_row = Vec::new();
    for (path, line) in &messages {
        if !table.iter().any(|(fragment, _)| line.contains(*fragment)) {
            without_row.push(format!("{path}: {line}"));
        }
    }
    assert!(
        without_row.is_empty(),
        "no row for:\n{}",
        without_row.join("\n")
    );

    let existing_tests = all_test_names();
    for (fragment, coverage) in table {
        let has_message = messages.iter().any(|(_path, line)| line.contains(fragment));
        assert!(has_message, "no message contains this fragment: {fragment}");

        if let MessageCoverage::Test(name) = coverage {
            assert!(existing_tests.contains(name), "{fragment}: no test {name}");
        }
    }
}

/// A name from another host may contain anything, so only `Suggestion` puts a value into a command.
#[test]
fn no_message_formats_a_command_itself() {
    let mut found = Vec::new();
    for (path, line) in product_source_lines() {
        let mut commands = line.split("`chronik-agent ").skip(1);
        let is_variable = |name: &str| !name.starts_with(char::is_uppercase);
        let has_value = commands.any(|rest| {
            let command = rest.split('`').next().unwrap();
            command.split('{').skip(1).any(is_variable)
        });
        if has_value && !path.ends_with("core/suggestion.rs") {
            found.push(format!("{path}: {line}"));
        }
    }
    assert!(
        found.is_empty(),
        "use a Suggestion in:\n{}",
        found.join("\n")
    );
}

/// The agent knows none of the names, so the commands change nothing.
#[test]
fn suggested_commands_pass_a_shell_and_the_command_line() {
    use Suggestion::{AddVoter, Forget, Recover, ReleaseTurn, RemoveVoter, ReplaceVoter};

    let agent = AgentProcess::start(&[]);
    for name in ["db 3", "-h", "it's", "$(exit 9);a,b", "*"] {
        let mut commands = Vec::new();
        for command in [
            AddVoter(name),
            RemoveVoter(name),
            ReplaceVoter(name),
            Recover(name),
        ] {
            commands.push(command.accepting_loss().to_string());
        }
        commands.extend([Forget(name).to_string(), ReleaseTurn(name).to_string()]);

        for command in commands {
            let script = command
                .trim_matches('`')
                .replace("chronik-agent", "printf '%s\\n'");
            let printed = Command::new("sh").args(["-c", &script]).output().unwrap();
            let printed = String::from_utf8(printed.stdout).unwrap();
            let has_name = |word: &str| word == name || word.ends_with(&format!("={name}"));
            assert!(printed.lines().any(has_name), "{command}: {printed}");

            let ended = agent_command()
                .env("CHRONIK_AGENT_HTTP", agent.http.to_string())
                .args(printed.lines())
                .stdin(Stdio::null())
                .output()
                .unwrap();
            let is_help = String::from_utf8_lossy(&ended.stdout).contains("Usage:");
            let is_refused = ended.status.code() == Some(EXIT_USAGE);
            assert!(!is_help && !is_refused, "{command}: {ended:?}");
        }
    }
}

/// Returns the arguments of the first command that a message names, without the program name.
#[track_caller]
fn suggested_command(message: &str) -> Vec<String> {
    let (_, command) = message
        .split_once("`chronik-agent ")
        .unwrap_or_else(|| panic!("no command in {message}"));
    let words = command.split('`').next().unwrap().split(' ');
    words.map(str::to_owned).collect()
}

/// Runs the command that a message names against an agent, and asserts that it succeeds.
#[track_caller]
fn assert_suggested_command_succeeds(
    agent: &AgentProcess,
    message: &str,
    more: &[&str],
) -> CliOutput {
    let words = suggested_command(message);
    let at = agent.http_flag();
    let ended = run(words
        .iter()
        .map(String::as_str)
        .chain([at.as_str()])
        .chain(more.iter().copied()));
    assert_eq!(ended.code, 0, "{words:?}: {ended:?}");
    ended
}

fn delete(agent: &AgentProcess, path: &str) -> (u16, String) {
    agent
        .send(
            &format!("DELETE {path} HTTP/1.1\r\nHost: localhost\r\n"),
            "",
        )
        .problem()
}

#[test]
fn unknown_command_error_points_to_command_list() {
    let ended = run(["man", "forgets"]);
    assert_eq!(ended.code, EXIT_USAGE);

    let listed = run(suggested_command(&ended.stderr)).stdout;
    assert!(
        listed
            .lines()
            .any(|line| line.trim().starts_with("forget ")),
        "{listed}"
    );

    assert_eq!(run(["man", "forget"]).code, 0);
}

const UNKNOWN_ID: &str = "00000000-0000-0000-0000-000000000009";

/// Each request names a node wrongly or not at all. Its error suggests a command, whose output has the valid id.
#[test]
fn suggested_command_lists_valid_ids_and_names() {
    let agent = AgentProcess::start(&["--bootstrap-expect", "1"]);
    let valid_id = agent.get("/v1/self").json()["id"]
        .as_str()
        .unwrap()
        .to_owned();
    let valid_name = "box";
    let assert_suggestion_lists_agent = |message: &str| {
        let listed =
            assert_suggested_command_succeeds(&agent, message, &["--format", "json"]).stdout;
        assert!(listed.contains(&valid_id), "{listed}");
        assert!(listed.contains(valid_name), "{listed}");
    };

    // This route takes an id, not a name.
    let (status, detail) = delete(&agent, &format!("/v1/members/{valid_name}"));
    assert_eq!(status, 400);
    assert_suggestion_lists_agent(&detail);

    let (status, detail) = delete(&agent, &format!("/v1/members/{UNKNOWN_ID}"));
    assert_eq!(status, 404);
    assert_suggestion_lists_agent(&detail);

    let (status, detail) = agent.post("/v1/bootstrap/override", "{}").problem();
    assert_eq!(status, 400);
    assert_suggestion_lists_agent(&detail);

    let ended = run(["forget", "nobody", "--yes", &agent.http_flag()]);
    assert_eq!(ended.code, 1);
    assert_suggestion_lists_agent(&ended.stderr);

    let ended = run([
        "bootstrap",
        "adopt",
        "--voter",
        UNKNOWN_ID,
        "--yes",
        &agent.http_flag(),
    ]);
    assert_eq!(ended.code, 1);
    assert_suggestion_lists_agent(&ended.stderr);

    let ended = run([
        "bootstrap",
        "override",
        "--founders",
        UNKNOWN_ID,
        "--yes",
        &agent.http_flag(),
    ]);
    assert_eq!(ended.code, 1);
    assert_suggestion_lists_agent(&ended.stderr);

    // The listed id is accepted.
    assert_eq!(
        run([
            "bootstrap",
            "override",
            "--founders",
            &valid_id,
            "--yes",
            &agent.http_flag()
        ])
        .code,
        0
    );
}

/// Each error about a missing or invalid key suggests `keygen`, whose output is then accepted.
#[test]
fn suggested_command_generates_a_valid_key() {
    let dir = TestDir::new();
    let check = |flags: &[&str]| run([&CHECK_FLAGS, flags].concat());

    let no_key = check(&["--require-encryption"]);
    assert_eq!(no_key.code, EXIT_USAGE, "{no_key:?}");
    assert_eq!(suggested_command(&no_key.stderr), ["keygen"]);
    let generated = run(["keygen"]);
    assert_eq!(generated.code, 0);

    for (text, problem) in [
        ("", "there is no key in it"),
        ("x\n", "line 1 is not a valid key"),
    ] {
        let ended = check(&["--encrypt-key-file", &dir.private_file("wrong", text)]);
        assert_eq!(ended.code, EXIT_USAGE, "{ended:?}");
        assert!(ended.stderr.contains(problem), "{ended:?}");

        let new_key_file = dir.private_file("right", &run(suggested_command(&ended.stderr)).stdout);
        assert_eq!(
            check(&["--encrypt-key-file", &new_key_file, "--require-encryption"]).code,
            0,
            "{problem}"
        );
    }

    // The API gives the same advice for a request without a key.
    let agent = AgentProcess::start(&[
        "--encrypt-key-file",
        &dir.private_file("key", &generated.stdout),
    ]);
    let (status, detail) = agent.post("/v1/keys/install", "{}").problem();
    assert_eq!(status, 400);

    let key = run(suggested_command(&detail)).stdout;
    assert_eq!(
        agent
            .post("/v1/keys/install", &json!({"key": key.trim()}).to_string())
            .status(),
        200
    );
}

/// The error about a missing or invalid key id suggests a command, which prints an id that is then accepted.
#[test]
fn suggested_command_lists_valid_key_ids() {
    const KEY_ID_HEX_DIGITS: usize = 8;

    let dir = TestDir::new();
    let agent = AgentProcess::start(&["--encrypt-key-file", &dir.gossip_key_file()]);
    // `keys/use` chooses among the installed keys, so give it two.
    let second_key = json!({"key": run(["keygen"]).stdout.trim()});
    assert_eq!(
        agent
            .post("/v1/keys/install", &second_key.to_string())
            .status(),
        200
    );

    for (body, suggestion) in [("{}", "keys list"), (r#"{"id":"x"}"#, "info")] {
        let (status, detail) = agent.post("/v1/keys/use", body).problem();
        assert_eq!(status, 400, "{body}");
        assert_eq!(suggested_command(&detail).join(" "), suggestion, "{body}");

        let listed = assert_suggested_command_succeeds(&agent, &detail, &[]).stdout;
        let is_id = |word: &&str| {
            word.len() == KEY_ID_HEX_DIGITS && word.bytes().all(|byte| byte.is_ascii_hexdigit())
        };
        let words = listed.split(|byte: char| !byte.is_ascii_alphanumeric());
        let id = words
            .map(str::trim)
            .find(is_id)
            .unwrap_or_else(|| panic!("no id in {listed}"));
        assert_eq!(
            agent
                .post("/v1/keys/use", &json!({"id": id}).to_string())
                .status(),
            200,
            "{body}"
        );
    }
}

/// Each command names a cluster or an agent that does not exist. Its error suggests a command that shows the valid id.
#[test]
fn suggested_command_lists_known_clusters_and_agents() {
    let agent = AgentProcess::start(&["--bootstrap-expect", "1"]);
    let decision = wait_until(&agent, PEEK_DECISION_PATH, |answer| {
        answer["decision"] == "bootstrap"
    });
    let cluster_id = decision["cluster_id"].as_str().unwrap();
    let agent_id = decision["founders"][0]["id"].as_str().unwrap();

    for (command, flag, valid_id) in [
        ("resolve", "--keep", cluster_id),
        ("vouch", "--gone", agent_id),
    ] {
        let refused = run([
            "bootstrap",
            command,
            flag,
            UNKNOWN_ID,
            "--yes",
            &agent.http_flag(),
        ]);
        assert_eq!(refused.code, 1, "{command}: {refused:?}");

        let listed = assert_suggested_command_succeeds(&agent, &refused.stderr, &[]).stdout;
        assert!(listed.contains(valid_id), "{command}: {listed}");
    }
}

/// A lone `--join-only` agent has no cluster, so these commands fail. Each suggests `bootstrap`, which gives that reason.
#[test]
fn suggested_command_explains_why_no_cluster_is_known() {
    let agent = AgentProcess::start(&["--join-only"]);
    let malformed_id = "x";

    for (command, exit_code) in [
        ("bootstrap complete".to_owned(), 1),
        (
            format!("bootstrap resolve --keep {malformed_id} --yes"),
            EXIT_USAGE,
        ),
        (format!("bootstrap resolve --keep {UNKNOWN_ID} --yes"), 1),
        (format!("bootstrap vouch --gone {UNKNOWN_ID} --yes"), 1),
    ] {
        let refused = run(command.split(' ').chain([agent.http_flag().as_str()]));
        assert_eq!(refused.code, exit_code, "{command}: {refused:?}");
        assert_eq!(
            suggested_command(&refused.stderr),
            ["bootstrap"],
            "{command}"
        );

        let explained = run(["bootstrap", &agent.http_flag()]);
        assert_eq!(explained.code, 0, "{command}: {explained:?}");
        assert!(
            explained.stdout.contains("join_only"),
            "{command}: {explained:?}"
        );
    }
}

/// Two of three expected servers are running, so the bootstrap is still open.
#[test]
fn suggested_commands_forget_member() {
    let (addrs, seeds) = addrs(2);
    let flags = [
        "--join",
        &seeds,
        "--profile",
        "local",
        "--bootstrap-expect",
        "3",
    ];
    let a = start("a", &addrs[0], &flags);
    let mut b = start("b", &addrs[1], &flags);
    poll_until(Duration::from_secs(10), || {
        all_list_members([&a, &b], &[("a", "alive"), ("b", "alive")])
    });

    // A live member cannot be forgotten. It must leave first.
    let on_itself = run(["forget", "b", "--yes", &b.http_flag()]);
    assert_eq!(on_itself.code, 1, "{on_itself:?}");
    assert!(on_itself.stderr.contains("is this agent"), "{on_itself:?}");
    let refused = run(["forget", "b", "--yes", &a.http_flag()]);
    assert_eq!(refused.code, 1);
    assert_eq!(suggested_command(&on_itself.stderr), ["leave"]);
    assert_eq!(suggested_command(&refused.stderr), ["leave"]);

    assert_eq!(run(["leave", &b.http_flag()]).code, 0);
    assert_eq!(b.wait_for_exit(), 0);
    poll_until(Duration::from_secs(10), || {
        all_list_members([&a], &[("a", "alive"), ("b", "left")])
    });

    assert_eq!(run(["forget", "b", "--yes", &a.http_flag()]).code, 0);

    // A member that crashed can be forgotten, but it may have voted, so a further command is suggested.
    b.restart();
    poll_until(Duration::from_secs(10), || {
        all_list_members([&a, &b], &[("a", "alive"), ("b", "alive")])
    });
    b.kill();
    poll_until(Duration::from_secs(30), || {
        all_list_members([&a], &[("a", "alive"), ("b", "failed")])
    });

    let forgotten = run(["forget", "b", "--yes", &a.http_flag()]);
    assert_eq!(forgotten.code, 0, "{forgotten:?}");
    assert!(
        forgotten.stderr.contains("The node may have voted"),
        "{forgotten:?}"
    );
    assert!(
        forgotten
            .stderr
            .contains("`chronik-agent bootstrap vouch --gone "),
        "{forgotten:?}"
    );
    assert_suggested_command_succeeds(&a, &forgotten.stderr, &["--yes"]);
}

/// The etcd template needs the endpoint `etcd-peer`, but the agent has bootstrapped without it. The initial
/// configuration keeps the endpoints agreed at bootstrap, so adding one takes a restart and an override.
#[test]
fn command_suggested_by_exec_adds_missing_endpoint() {
    let dir = std::rc::Rc::new(TestDir::new());
    let flags = [
        "--bind",
        "127.0.0.1:0",
        "--node-name",
        "box",
        "--bootstrap-expect",
        "1",
    ];
    let agent = AgentProcess::launch(dir.clone(), &flags);
    let has_bootstrapped = |answer: &Value| answer["decision"] == "bootstrap";
    wait_until(&agent, PEEK_DECISION_PATH, has_bootstrapped);
    let data = dir.0.join("data").display().to_string();
    let exec = |agent: &AgentProcess| {
        let at = agent.http_flag();
        let args = [
            "exec",
            &at,
            "--template",
            "etcd",
            "--timeout",
            "30s",
            "--attest",
            &data,
            "--",
            "echo",
        ];
        CliOutput::from(agent_command().args(args).output().unwrap())
    };

    let failed = exec(&agent);
    assert_eq!(failed.code, 1);
    assert!(
        failed.stderr.contains("has no endpoint `etcd-peer`"),
        "{failed:?}"
    );
    let (_, advice) = failed
        .stderr
        .rsplit_once("repeat the bootstrap with")
        .unwrap();
    assert!(advice.contains("bootstrap override --founders"), "{advice}");

    // Restart the agent with the endpoint, and run the override from the error.
    drop(agent);
    let agent = AgentProcess::launch(
        dir.clone(),
        &[&flags[..], &["--endpoint", "etcd-peer=:2380"]].concat(),
    );
    wait_until(&agent, PEEK_DECISION_PATH, |answer| {
        !answer["cluster_id"].is_null()
    });
    assert_suggested_command_succeeds(&agent, advice, &["--yes"]);

    let started = exec(&agent);
    assert_eq!(started.code, 0, "{started:?}");
    assert!(
        started
            .stdout
            .contains("--initial-cluster=box=http://127.0.0.1:2380"),
        "{started:?}"
    );
}

/// `bootstrap complete` warns about a voter that is named by id or endpoint alone, but not once it is given as
/// `N=…`.
#[test]
fn voter_without_ordinal_is_reported_until_it_has_one() {
    let slots = agent_slots(2);
    let first = slots[0].start(&["--bootstrap-expect", "1"]);
    wait_until(&first, PEEK_DECISION_PATH, |answer| {
        answer["decision"] == "bootstrap"
    });
    let second = slots[1].start(&["--join-only", "--join", &slots[0].gossip]);
    wait_until(&first, "/v1/members", |answer| {
        answer["members"].as_array().map(Vec::len) == Some(2)
    });
    let id = second.get("/v1/self").json()["id"]
        .as_str()
        .unwrap()
        .to_owned();
    // Reports two voters: the founder, by its ordinal 1, and `voter`.
    let complete_at_index = |index: &str, voter: &str| {
        run([
            "bootstrap",
            "complete",
            "--config-index",
            index,
            "--voter",
            "1",
            "--voter",
            voter,
            &first.http_flag(),
        ])
    };
    let agentless_voter = "raft=10.0.0.9:5001";

    let completed = complete_at_index("1", &id);
    assert_eq!(completed.code, 0, "{completed:?}");
    assert!(
        completed.stderr.starts_with("voter node-2 has no number: "),
        "{completed:?}"
    );
    assert!(
        completed
            .stderr
            .contains("set it with --voter N=ID, and list all other voters too"),
        "{completed:?}"
    );

    let completed = complete_at_index("2", &format!("2={id}"));
    assert_eq!(completed.code, 0);
    assert_eq!(completed.stderr, "");

    let completed = complete_at_index("3", agentless_voter);
    assert_eq!(completed.code, 0, "{completed:?}");
    assert!(
        completed
            .stderr
            .starts_with(&format!("voter {agentless_voter} has no number: ")),
        "{completed:?}"
    );

    let completed = complete_at_index("4", &format!("3={agentless_voter}"));
    assert_eq!(completed.code, 0);
    assert_eq!(completed.stderr, "");
}
