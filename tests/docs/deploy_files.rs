//! Checks the files in `deploy/` and the flags in docs/reference/flags.md against the binary.

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsStr,
};

use chronik_node::config::{FLAGS, Flag};
use serde_json::{Value, json};

use crate::support::process::{AgentProcess, CliOutput, agent_command, run};

fn deploy_path(file: &str) -> String {
    format!("{}/deploy/{file}", env!("CARGO_MANIFEST_DIR"))
}

#[test]
fn example_config_is_accepted() {
    let file = deploy_path("chronik-agent.toml");
    let state = std::env::temp_dir()
        .join("chronik-agent-none")
        .display()
        .to_string();

    let output = run([
        "--check",
        "--config",
        &file,
        "--node-name",
        "box",
        "--state-dir",
        &state,
        "--bind",
        "127.0.0.1:0",
    ]);

    let expected = format!(
        "cluster     chronik\nnode name   box\nrole        server\ngossip      127.0.0.1:0 over UDP and TCP\n\
         advertised  127.0.0.1:0 (the address that --bind names)\nhttp        http://127.0.0.1:7947\n\
         http token  none: changes need root or the agent's user\n\
         state       {state}\nencryption  none: any host that can reach the gossip port can join\nprofile     lan\nbootstrap   never: --bootstrap-expect is not set\n\
         endpoints   none\ntags        none\n\
         seeds       provider=static addrs=node-1.example.com,node-2.example.com,node-3.example.com\n"
    );
    assert_eq!(output, CliOutput::succeeded(expected));
}

/// This only checks the settings; `tests/scripts/compose` runs the file with real etcd servers.
#[test]
fn compose_environment_is_accepted() {
    let compose = std::fs::read_to_string(deploy_path("compose.yaml")).unwrap();
    let settings = compose
        .lines()
        .filter_map(|line| line.trim().split_once(": "));
    let settings = settings.filter(|(name, _)| name.starts_with("CHRONIK_AGENT_"));
    let settings = settings.map(|(name, value)| (name, value.trim_matches('"')));

    // The three agents set the same variables, so `--check` sees the values of the last one.
    let printed = run_check_with_env(settings);

    for expected in [
        "seeds       provider=static addrs=agent-1,agent-2,agent-3",
        "server      etcd, queried at http://etcd-3:2379",
        "endpoints   peer=etcd-3:2380, client=etcd-3:2379",
    ] {
        assert!(
            printed.iter().any(|line| line == expected),
            "{expected} is not in {printed:#?}"
        );
    }
}

/// No recipe has a default version of Chronik, because a newer one may not read the data. The tag of the agent follows
/// each release.
#[test]
fn chronik_recipes_name_the_current_agent_and_no_default_server() {
    let read = |file| std::fs::read_to_string(deploy_path(file)).unwrap();

    assert!(read("helm/chronik-agent/presets/chronik.yaml").contains("/chronik-stream\n"));

    let current_agent = env!("CARGO_PKG_VERSION");
    for (file, agent_image) in [
        // In Compose files, the image's name ends a `${VARIABLE:-NAME}`.
        ("chronik/compose.yaml", "/chronik-agent}:"),
        ("aws/chronik-host.yaml", "/chronik-agent}:"),
        ("aws/ecs-task.json", "/chronik-agent:"),
    ] {
        let text = read(file);

        assert_eq!(
            image_tags(&text, agent_image),
            [current_agent].into(),
            "{file}"
        );
    }

    assert!(read("aws/ecs-task.json").contains("/chronik-stream:${CHRONIK_VERSION}\""));
    for file in ["chronik/compose.yaml", "aws/chronik-host.yaml"] {
        assert!(
            read(file).contains("/chronik-stream:${CHRONIK_VERSION:?"),
            "{file}"
        );
    }
}

/// Returns the tags that follow `image` in a file. A tag is either literal, or the default in `${VARIABLE:-TAG}`.
fn image_tags<'a>(text: &'a str, image: &str) -> BTreeSet<&'a str> {
    text.lines()
        .filter(|line| line.trim_start_matches([' ', '"']).starts_with("image"))
        .filter_map(|line| line.split_once(image)?.1.rsplit(":-").next())
        .map(|tag| tag.trim_end_matches(['}', '"', ',']))
        .collect()
}

fn repository_file(path: &str) -> String {
    std::fs::read_to_string(format!("{}/{path}", env!("CARGO_MANIFEST_DIR"))).unwrap()
}

#[test]
fn guides_install_the_chronik_that_the_scheduled_workflow_runs() {
    let workflow = repository_file(".github/workflows/chronik.yml");
    // The first version in the workflow's matrix is the current one.
    let (_, versions) = workflow.split_once("version: [").unwrap();
    let (current, _) = versions.split_once(',').unwrap();

    for (page, setting) in [
        ("docs/how-to/chronik.md", "CHRONIK_VERSION="),
        ("docs/how-to/chronik.md", "`chronik-server` "),
        ("deploy/aws/chronik-host.yaml", "put it into .env, as "),
        ("deploy/chronik/compose.yaml", "put it into .env, as "),
        ("docs/how-to/chronik.md", "--set preset=chronik-"),
        ("tests/conformance/README.md", "/chronik-stream:"),
    ] {
        assert!(
            repository_file(page).contains(&format!("{setting}{current}")),
            "{page} lacks {current}"
        );
    }
}

#[test]
fn compose_files_take_the_image_from_one_setting() {
    let version = env!("CARGO_PKG_VERSION");
    let image = format!(
        "${{CHRONIK_AGENT_IMAGE:-localhost/chronik-agent}}:${{CHRONIK_AGENT_VERSION:-{version}}}"
    );

    for file in [
        "deploy/compose.yaml",
        "deploy/chronik/compose.yaml",
        "deploy/aws/chronik-host.yaml",
    ] {
        let text = repository_file(file);
        assert!(text.contains(&image), "{file} does not use {image}");
        assert!(
            !text.replace(&image, "").contains("localhost/chronik-agent"),
            "{file} has a fixed image"
        );
    }
}

#[test]
fn etcd_without_authentication_admits_no_other_host() {
    let compose = repository_file("deploy/compose.yaml");
    for setting in ["ports:", "network_mode:", "networks:"] {
        assert!(!compose.contains(setting), "compose.yaml has {setting}");
    }

    let policy = repository_file("deploy/kubernetes/network-policy.yaml");
    let clients = r#"
    - from: [{"podSelector":{"matchLabels":{"etcd-client":"true"}}}]
      ports: [{port: 2379}]"#;
    assert!(policy.contains(clients), "{policy}");
    assert_eq!(policy.matches("2379").count(), 1, "{policy}");
}

/// The trial image lacks most features, so building it must not overwrite `localhost/chronik-agent`.
#[test]
fn trial_image_cannot_replace_the_full_image() {
    let compose = repository_file("compose.yaml");

    let lines = compose.lines().map(str::trim);
    let images: Vec<_> = lines.filter(|line| line.starts_with("image:")).collect();

    assert_eq!(images, ["image: localhost/chronik-trial"]);
}

#[test]
fn containers_build_with_the_pinned_toolchain() {
    let toolchain: toml::Table = repository_file("rust-toolchain.toml").parse().unwrap();
    let image = format!(
        "rust:{}-bookworm",
        toolchain["toolchain"]["channel"].as_str().unwrap()
    );

    for file in ["Dockerfile", ".github/workflows/debian.yml"] {
        assert!(
            repository_file(file).contains(&image),
            "{file} does not use {image}"
        );
    }
}

/// ECS deletes a volume with its task unless its scope is `shared`. It stops a task whose essential container exits or
/// is unhealthy, so only the server may be essential, not the agent, and it must have no health check.
#[test]
fn ecs_task_keeps_its_data_and_outlives_its_agent() {
    let task: Value =
        serde_json::from_slice(&std::fs::read(deploy_path("aws/ecs-task.json")).unwrap()).unwrap();

    for volume in task["volumes"].as_array().unwrap() {
        assert_eq!(
            volume["dockerVolumeConfiguration"]["scope"], "shared",
            "{volume}"
        );
    }

    let containers = task["containerDefinitions"].as_array().unwrap();
    let essential: Vec<_> = containers
        .iter()
        .filter(|container| container["essential"] != false)
        .collect();
    assert_eq!(essential.len(), 1, "{essential:?}");
    assert_eq!(essential[0]["name"], "chronik");
    assert_eq!(essential[0]["healthCheck"], Value::Null);
}

/// Runs `--check` with these environment variables, and returns the lines that it prints.
fn run_check_with_env<S: AsRef<OsStr>>(settings: impl Iterator<Item = (S, S)>) -> Vec<String> {
    let mut agent = agent_command();
    let arguments = [
        "--check",
        "--bind",
        "127.0.0.1:0",
        "--http",
        "127.0.0.1:0",
        "--node-name",
        "etcd-1",
    ];
    let output = agent.args(arguments).envs(settings).output().unwrap();
    let plan = String::from_utf8(output.stdout).unwrap();
    eprint!("{}", String::from_utf8_lossy(&output.stderr));
    plan.lines().map(str::to_owned).collect()
}

/// This only checks the settings; `tests/kubernetes` runs the manifest with real pods.
#[cfg(feature = "k8s")]
#[test]
fn kubernetes_environment_is_accepted() {
    let manifest = std::fs::read_to_string(deploy_path("kubernetes/etcd.yaml")).unwrap();
    let lines: Vec<_> = manifest.lines().map(str::trim).collect();
    let dir = crate::support::process::TestDir::new();
    let key = dir.gossip_key_file();

    // Each variable is a `name` line and a `value` line. Local values stand in for those of a pod.
    let settings = lines.windows(2).filter_map(|pair| {
        let name = pair[0].strip_prefix("- name: CHRONIK_AGENT_")?;
        let value = pair[1].strip_prefix("value: ")?;
        let value = value
            .strip_prefix('"')
            .map_or(value, |quoted| quoted.trim_end_matches('"'));
        let value = value
            .replace("$(POD_NAME)", "etcd-1")
            .replace("$(POD_NAMESPACE)", "shop");
        let value = value
            .replace("/etc/chronik-agent/key", &key)
            .replace("0.0.0.0:7948", "127.0.0.1:0");
        Some((format!("CHRONIK_AGENT_{name}"), value))
    });

    let printed = run_check_with_env(settings);

    for expected in [
        "seeds       provider=k8s label_selector=\"app=etcd\"",
        "endpoints   peer=etcd-1.etcd:2380, client=etcd-1.etcd.shop.svc:2379",
    ] {
        assert!(
            printed.iter().any(|line| line == expected),
            "{expected} is not in {printed:#?}"
        );
    }
}

/// By default systemd gives up after five failed starts, although the cause may be temporary. `StartLimitIntervalSec=0`
/// turns that limit off.
#[test]
fn systemd_unit_restarts_indefinitely() {
    let unit = std::fs::read_to_string(deploy_path("systemd/chronik-agent.service")).unwrap();
    let (unit_section, service_section) = unit.split_once("[Service]").unwrap();

    assert!(
        unit_section
            .lines()
            .any(|line| line == "StartLimitIntervalSec=0"),
        "{unit_section}"
    );
    assert!(
        service_section
            .lines()
            .any(|line| line == "Restart=on-failure"),
        "{service_section}"
    );
}

#[test]
fn agent_has_time_to_hand_its_vote_over() {
    let compose = "stop_grace_period: 30s";

    for (file, setting) in [
        ("docs/how-to/get.md", "--stop-timeout 30 "),
        ("compose.yaml", compose),
        ("deploy/compose.yaml", compose),
        ("deploy/chronik/compose.yaml", compose),
        ("deploy/aws/chronik-host.yaml", compose),
        ("deploy/aws/ecs-task.json", r#""stopTimeout": 30,"#),
        (
            "deploy/kubernetes/deployment.yaml",
            "terminationGracePeriodSeconds: 60",
        ),
        ("deploy/systemd/chronik-agent.service", "TimeoutStopSec=30s"),
    ] {
        assert!(
            repository_file(file).contains(setting),
            "{file} lacks {setting}"
        );
    }
}

#[test]
fn aws_policy_allows_one_action() {
    let policy: Value =
        serde_json::from_slice(&std::fs::read(deploy_path("aws/policy.json")).unwrap()).unwrap();

    let allowed: Vec<_> = policy["Statement"]
        .as_array()
        .unwrap()
        .iter()
        .map(|statement| (&statement["Effect"], &statement["Action"]))
        .collect();

    assert_eq!(
        allowed,
        [(&json!("Allow"), &json!("ec2:DescribeInstances"))]
    );
}

#[test]
fn flags_page_lists_all_flags_with_defaults() {
    let page = repository_file("docs/reference/flags.md");
    // The table of limits, further down, names flags too.
    let (tables, _) = page.split_once("\n## Reload the configuration").unwrap();
    let rows = tables.lines().filter(|line| line.starts_with("| `--"));
    let listed: BTreeMap<_, _> = rows.map(name_and_default).collect();

    let default = |flag: &Flag| flag.default().unwrap_or_else(|| "none".to_owned());
    let flags = FLAGS
        .iter()
        .map(|flag| (flag.name.to_owned(), default(flag)));
    let on_the_command_line_only =
        ["config", "check", "skip-store"].map(|name| (name.to_owned(), "none".to_owned()));

    assert_eq!(listed, flags.chain(on_the_command_line_only).collect());
}

/// Returns the flag name and the default from the first two cells of a table row, without backticks.
fn name_and_default(row: &str) -> (String, String) {
    let cells: Vec<_> = row.split(" | ").collect();
    let name = cells[0]
        .trim_start_matches("| `--")
        .split([' ', '`'])
        .next()
        .unwrap();
    (name.to_owned(), cells[1].replace('`', ""))
}

#[test]
fn info_shows_every_flag() {
    let agent = AgentProcess::start(&[]);

    let info = agent.get("/v1/info").json();
    let shown: BTreeSet<_> = info["config"]
        .as_object()
        .unwrap()
        .keys()
        .cloned()
        .collect();

    // The addresses of `join` are shown as one more entry of `retry_join`.
    let flags = FLAGS
        .iter()
        .map(|flag| flag.name)
        .filter(|name| *name != "join");
    // A running `exec` of 0.9.0 requires the field of this former flag.
    let fields = flags
        .chain(["seed-gate"])
        .map(|name| name.replace('-', "_"));
    assert_eq!(shown, fields.collect());
}
