//! Follows the first fix that the status prints. Steps such as mounting a volume take until the fault ends by itself.

use std::{
    collections::BTreeSet,
    process::{Child, Command, Stdio},
};

use crate::{
    fault_schedule::FaultTarget, host::agent_binary, http::request_agent, run::NemesisRun,
};

/// The words before a step that loses data.
const LAST_RESORT: &str = "; only if ";
/// Time after a refusal in which the status may still reflect an earlier situation.
const CATCH_UP_MS: u64 = 5_000;

#[derive(Default)]
pub(crate) struct ObedientOperator {
    /// True if the condition of a last resort holds.
    pub(crate) is_majority_lost: bool,
    pub(crate) commands: usize,
    running: Option<(Advice, Child)>,
    /// The advice whose command was just refused, and when.
    refused: Option<(Advice, u64)>,
    printed: BTreeSet<String>,
}

#[derive(Debug, PartialEq, Eq)]
struct Advice {
    host: usize,
    code: String,
    fix: String,
}

impl ObedientOperator {
    /// Reads the status on `host` and follows it, unless busy. Fails if the advice is at fault.
    pub(crate) fn act(&mut self, run: &mut NemesisRun<'_>, host: usize) -> Result<(), String> {
        self.collect_result(run)?;
        if self.running.is_some()
            || self
                .refused
                .as_ref()
                .is_some_and(|(_, at)| run.at() < at + CATCH_UP_MS)
        {
            return Ok(());
        }
        let advice = first_advice(
            run,
            self.refused
                .as_ref()
                .map_or(host, |(advice, _)| advice.host),
        );
        self.refused
            .take_if(|(refused, _)| Some(&*refused) != advice.as_ref());
        let Some(advice) = advice else { return Ok(()) };
        if self.printed.insert(advice.fix.clone()) {
            println!(
                "  {} ms, h{}: {}: {}",
                run.at(),
                advice.host,
                advice.code,
                advice.fix
            );
        }
        let (harmless, last_resort) = advice
            .fix
            .split_once(LAST_RESORT)
            .unwrap_or((&advice.fix, ""));
        if harmless.contains("--i-will-lose-data") {
            return Err(format!("the first step loses data: {advice:?}"));
        }
        if advice.code == "restart_required" {
            run.nodes[advice.host].kill(FaultTarget::Server);
            run.wait_until(run.at() + 2 * CATCH_UP_MS);
        }
        let step = if self.is_majority_lost && !last_resort.is_empty() {
            last_resort
        } else {
            harmless
        };
        let Some((words, host)) = find_command(step) else {
            return Ok(());
        };
        let host = host.unwrap_or(advice.host);
        let mut command = Command::new(agent_binary());
        command.args(&words).arg(format!(
            "--http=unix:{}",
            run.nodes[host].socket().display()
        ));
        command.args(if words[0] == "voters" {
            &["--yes", "--timeout=10s"][..]
        } else {
            &["--yes"]
        });
        let child = command
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .map_err(|error| error.to_string())?;
        run.note(host, format!("the operator runs {words:?}"));
        self.commands += 1;
        self.running = Some((advice, child));
        Ok(())
    }

    /// Fails if a command was refused twice, with the same advice before and in between.
    fn collect_result(&mut self, run: &mut NemesisRun<'_>) -> Result<(), String> {
        let ended = self
            .running
            .take_if(|(_, child)| child.try_wait().unwrap().is_some());
        let Some((advice, child)) = ended else {
            return Ok(());
        };
        let output = child
            .wait_with_output()
            .map_err(|error| error.to_string())?;
        run.note(advice.host, format!("the command has ended: {output:?}"));
        // After a timeout, the change continues.
        match (output.status.code(), self.refused.take()) {
            (Some(0 | 3), _) => {}
            (_, None) => self.refused = Some((advice, run.at())),
            (_, Some(_)) => {
                return Err(format!(
                    "an advised command is refused: {advice:?}: {output:?}"
                ));
            }
        }
        Ok(())
    }
}

fn first_advice(run: &NemesisRun<'_>, host: usize) -> Option<Advice> {
    let (_, status) = request_agent(&run.nodes[host].socket(), "GET", "/v1/status", "").ok()?;
    status["problems"].as_array()?.iter().find_map(|problem| {
        Some(Advice {
            host,
            code: problem["code"].as_str()?.to_owned(),
            fix: problem["fix"].as_str()?.to_owned(),
        })
    })
}

/// Returns the arguments of the first command that changes the cluster, and the host that the text names for it.
fn find_command(step: &str) -> Option<(Vec<&str>, Option<usize>)> {
    step.split("`chronik-agent ").skip(1).find_map(|rest| {
        let (command, after) = rest.split_once('`')?;
        let words: Vec<_> = command.split(' ').collect();
        let host = after
            .strip_prefix(" on h")
            .and_then(|it| it.get(..1)?.parse().ok());
        matches!(
            words[..],
            ["voters" | "bootstrap" | "backup" | "forget", _, ..]
        )
        .then_some((words, host))
    })
}
