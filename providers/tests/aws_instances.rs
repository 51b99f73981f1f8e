//! Compares the provider's results with boto3's description of the EC2 instances that `moto.py` creates.

use std::{
    collections::BTreeSet,
    net::{IpAddr, SocketAddr},
    process::Command,
};

use serde_json::Value;

use crate::{
    example_process::{Output, discover},
    moto::{Moto, SCRIPT, program},
};

/// A moto server populated with EC2 instances.
pub(crate) struct Fleet {
    moto: Moto,
    instances: Vec<Value>,
    /// Number of servers in the first page of a response.
    pub(crate) first_page_len: u64,
}

/// The outcome of a poll that found the expected instances.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct FleetPollSummary {
    /// Number of addresses.
    pub(crate) addrs: usize,
    /// Warnings.
    pub(crate) warnings: Vec<String>,
}

impl Fleet {
    /// Starts moto and creates the instances.
    pub(crate) fn start() -> Self {
        let mut command = Command::new(program("python"));
        let moto = Moto::start_with(command.args(["-c", SCRIPT, "serve"]));
        let made = moto.fill("fleet", &[]);
        let instances = made["instances"].as_array().unwrap().clone();
        Self {
            moto,
            instances,
            first_page_len: made["single_call"].as_u64().unwrap(),
        }
    }

    /// Polls once with `keys` added to the spec.
    pub(crate) fn poll(&self, keys: &str) -> Output {
        let account = "region=us-east-1 access_key_id=any secret_access_key=any";
        discover(
            &format!("provider=aws endpoint={} {account} {keys}", self.moto.url),
            1,
            &[],
        )
    }

    /// Polls with these keys, and asserts that the addresses are those in the field `field` of all instances for which
    /// `is_wanted` is true.
    pub(crate) fn assert_finds(
        &self,
        keys: &str,
        field: &str,
        is_wanted: &dyn Fn(&Value) -> bool,
    ) -> FleetPollSummary {
        let instances = self.instances.iter().filter(|instance| is_wanted(instance));
        let texts = instances.flat_map(|instance| match instance[field].as_array() {
            Some(list) => list.iter().collect(),
            None => vec![&instance[field]],
        });
        let ips: BTreeSet<IpAddr> = texts
            .filter_map(Value::as_str)
            .map(|ip| ip.parse().unwrap())
            .collect();
        let addrs: Vec<_> = ips
            .into_iter()
            .map(|ip| SocketAddr::new(ip, 7946).to_string())
            .collect();
        let output = self.poll(keys);
        assert_eq!(output.addrs, addrs, "{keys}: {:?}", output.stderr_lines);
        FleetPollSummary {
            addrs: addrs.len(),
            warnings: output.stderr_lines,
        }
    }
}
