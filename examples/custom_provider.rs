//! Registers a discovery provider of its own, `provider=inventory`, and uses it in the spec of an embedded agent.
//!
//! ```sh
//! cargo run --no-default-features --example custom_provider
//! ```

use std::{
    error::Error,
    io::{self, Write as _},
    net::{Ipv4Addr, SocketAddr},
    path::Path,
    time::Duration,
};

use chronik_agent::{
    agent::Agent,
    config::{Config, ConfigBuilder, Host, HttpAddr},
    providers::{Cadence, Discover, DiscoverError, Registry, Seeds, Spec, async_trait},
};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// The hosts of one rack. A real provider would query a database in `discover`.
struct Inventory {
    hosts: Vec<SocketAddr>,
}

#[async_trait]
impl Discover for Inventory {
    async fn discover(&self) -> std::result::Result<Seeds, DiscoverError> {
        Ok(Seeds {
            addrs: self.hosts.clone(),
            ..Seeds::default()
        })
    }

    fn cadence(&self) -> Cadence {
        Cadence {
            floor: Duration::from_secs(1),
            settled: Duration::from_secs(60),
            rationed: false,
        }
    }
}

async fn bind(name: &str, retry_join: Vec<Spec>, dir: &Path) -> Result<Agent> {
    let any_port = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    let settings = ConfigBuilder {
        retry_join,
        node_name: Some(name.parse()?),
        bind: any_port,
        http: vec![HttpAddr::Tcp(any_port)],
        state_dir: Some(dir.join(name)),
        ..ConfigBuilder::default()
    };
    Ok(Box::pin(Agent::bind(Config::new(settings, &Host::here())?)).await?)
}

/// Starts two agents, and returns the spec with which the second has found the first.
async fn run(dir: &Path) -> Result<String> {
    let first = bind("first", Vec::new(), dir).await?;
    let rack_7 = vec![first.handle().snapshot().about.advertised];

    let mut registry = Registry::default();
    registry.register(
        "inventory",
        &["rack", "password"],
        &["password"],
        move |options| match options.get("rack") {
            Some("7") => Ok(Inventory {
                hosts: rack_7.clone(),
            }),
            _ => Err("there is no such rack: write rack=7".to_owned()),
        },
    );
    let spec = registry.parse("provider=inventory rack=7 password=s3cret")?;

    let second = bind("second", vec![spec], dir).await?;
    let handle = second.handle();
    let joined = handle.wait_for(|snapshot| snapshot.membership.active().count() == 2);
    tokio::select! {
        joined = tokio::time::timeout(Duration::from_secs(30), joined) => {
            Ok(joined??.discovery.providers.iter().map(|report| report.spec.as_str()).collect())
        }
        exit = Box::pin(first.run(std::future::pending())) => Err(format!("an agent stopped: {exit:?}").into()),
        exit = Box::pin(second.run(std::future::pending())) => Err(format!("an agent stopped: {exit:?}").into()),
    }
}

fn run_in_temporary_directory() -> Result<String> {
    let dir = std::env::temp_dir().join(format!("chronik-custom-provider-{}", std::process::id()));
    let result = tokio::runtime::Runtime::new()?.block_on(run(&dir));
    std::fs::remove_dir_all(dir)?;
    result
}

fn main() -> Result<()> {
    Ok(writeln!(
        io::stdout(),
        "joined through {}",
        run_in_temporary_directory()?
    )?)
}

/// The example starts two agents. The second finds the first through `provider=inventory`, whose `password` is
/// registered as a secret.
#[test]
fn agent_joins_through_the_registered_provider() {
    // The run fails unless the second agent sees two active members. It returns the spec that this agent reports.
    let reported_spec = run_in_temporary_directory().unwrap();

    assert_eq!(
        reported_spec,
        "provider=inventory password=<redacted> rack=7"
    );
}
