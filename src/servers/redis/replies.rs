//! Parsers for the replies of Redis, Valkey and Sentinel. A field that is invalid, or is required and missing, is an
//! error and never a default.

use std::{collections::BTreeMap, str::FromStr};

use crate::{client::url, driver::Fault};

/// Maximum lag at which a replica still counts as streaming. Replicas acknowledge every second, and the lag is in whole
/// seconds.
const MAX_LAG_SECONDS: u64 = 2;
/// Time without a hello message after which a Sentinel counts as silent. It sends one every two seconds.
const MAX_HELLO_AGE_MS: i64 = 5_000;
/// The settings that all Sentinels of a master should share.
const TUNING: [&str; 3] = [
    "down-after-milliseconds",
    "failover-timeout",
    "parallel-syncs",
];

/// The reply to `INFO`.
#[derive(Debug, Clone)]
pub(super) struct Info {
    pub(super) version: String,
    pub(super) role: Role,
    /// The replicas that are connected to this server.
    pub(super) replicas: Vec<Replica>,
    /// A replica's `replica-priority`. Sentinel never promotes one with 0.
    pub(super) priority: Option<u32>,
    /// True for a replica with `replica-announced no`, which Sentinel omits from its replies.
    pub(super) is_hidden: bool,
    /// True for a replica that has been linked to a master since it started.
    pub(super) has_synchronised: bool,
    pub(super) has_keys: bool,
    pub(super) is_loading: bool,
    /// True if `min-replicas-to-write` is set.
    pub(super) needs_replicas: bool,
    /// The id of the replication history that `offset` refers to.
    replication_id: String,
    offset: u64,
}

/// A server's replication role.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Role {
    Master {
        accepts_writes: bool,
    },
    /// A replica of `master`. `is_linked` becomes true only after the initial synchronisation.
    Replica {
        master: String,
        is_linked: bool,
    },
}

/// A replica as its master reports it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Replica {
    pub(super) address: String,
    /// True if the replica is online and has acknowledged recently.
    pub(super) is_streaming: bool,
    pub(super) is_synchronising: bool,
}

/// What a running Sentinel monitors.
#[derive(Debug)]
pub(super) enum SentinelState {
    Idle,
    Monitoring(Box<SentinelView>),
    /// It monitors several masters.
    Shared,
}

/// A Sentinel's view of the cluster, including instances that are down.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct SentinelView {
    pub(super) master: Instance,
    pub(super) replicas: Vec<Instance>,
    /// The other Sentinels.
    pub(super) peers: Vec<Instance>,
    pub(super) settings: MonitorSettings,
    /// Its `announce-ip`; empty if that is not set.
    pub(super) announced_host: String,
}

/// A Sentinel's configuration for one master.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct MonitorSettings {
    /// The configuration epoch, which each failover raises.
    pub(super) epoch: u64,
    pub(super) quorum: usize,
    /// Options of `SENTINEL SET`, with their values.
    pub(super) tuning: Vec<(&'static str, String)>,
}

/// A server or Sentinel as a Sentinel reports it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Instance {
    pub(super) name: String,
    pub(super) address: String,
    pub(super) is_down: bool,
    pub(super) is_disconnected: bool,
    /// True for a Sentinel that no longer announces that it monitors this master.
    pub(super) is_silent: bool,
    pub(super) is_failing_over: bool,
}

impl Info {
    pub(super) fn parse(text: &str) -> Result<Self, Fault> {
        let fields = Fields(
            text.lines()
                .filter_map(|line| line.split_once(':'))
                .collect(),
        );
        let role = Role::parse(&fields)?;
        let is_replica = matches!(role, Role::Replica { .. });

        // A database with keys has a line such as `db0:keys=1,expires=0`.
        let has_keys = fields
            .0
            .iter()
            .any(|(name, value)| name.starts_with("db") && value.starts_with("keys="));
        // The replicas are in the fields `slave0`, `slave1` and so on.
        let replica_lines =
            (0..).map_while(|index: u32| fields.0.get(format!("slave{index}").as_str()).copied());

        Ok(Self {
            // Valkey reports a fixed `redis_version` for old clients.
            version: fields
                .get("valkey_version")
                .or_else(|_| fields.get("redis_version"))?,
            priority: fields.optional("slave_priority")?,
            is_hidden: fields.optional("replica_announced")? == Some(0),
            // The field is -1 if the link has never been up.
            has_synchronised: is_replica
                && fields.optional("master_link_down_since_seconds")? != Some(-1_i64),
            has_keys,
            is_loading: fields.optional("loading")? == Some(1),
            needs_replicas: fields.0.contains_key("min_slaves_good_slaves"),
            role,
            replicas: replica_lines
                .map(Replica::parse)
                .collect::<Result<_, _>>()?,
            replication_id: fields.get("master_replid")?,
            offset: fields.get("master_repl_offset")?,
        })
    }

    /// Returns true for a master that has loaded its data, and does not lack replicas altogether where it needs them.
    pub(super) fn accepts_writes(&self) -> bool {
        matches!(
            self.role,
            Role::Master {
                accepts_writes: true
            }
        )
    }

    pub(super) fn is_master(&self) -> bool {
        matches!(self.role, Role::Master { .. })
    }

    pub(super) fn follows(&self, address: &str) -> bool {
        matches!(&self.role, Role::Replica { master, .. } if master == address)
    }

    pub(super) fn has_replica(&self, address: &str) -> bool {
        self.replicas
            .iter()
            .any(|replica| replica.address == address)
    }

    /// Returns true if this server has finished its initial synchronisation with `master` and is connected.
    pub(super) fn is_linked_to(&self, master: &Self) -> bool {
        let Role::Replica { is_linked, .. } = self.role else {
            return false;
        };
        is_linked && self.replication_id == master.replication_id
    }

    /// Returns true if this server has every write that `master` had when it replied.
    pub(super) fn has_caught_up_with(&self, master: &Self) -> bool {
        self.is_linked_to(master) && self.offset >= master.offset
    }

    /// Returns the addresses of the replicas that are receiving this server's writes.
    pub(super) fn streaming(&self) -> impl Iterator<Item = &String> {
        self.replicas
            .iter()
            .filter(|replica| replica.is_streaming)
            .map(|replica| &replica.address)
    }
}

impl Role {
    fn parse(fields: &Fields<'_>) -> Result<Self, Fault> {
        match fields.get::<String>("role")?.as_str() {
            "master" => {
                // The field is present only with `min-replicas-to-write`.
                let lacks_replicas = fields.0.get("min_slaves_good_slaves") == Some(&"0");
                let accepts_writes = !lacks_replicas && fields.get::<u8>("loading")? == 0;
                Ok(Self::Master { accepts_writes })
            }
            "slave" => {
                let master = fields.address("master_host", "master_port")?;
                let is_linked = match fields.get::<String>("master_link_status")?.as_str() {
                    "up" => true,
                    "down" => false,
                    other => {
                        let problem = format!("unknown link status {other:?}");
                        return Err(Fault::not_understood(problem));
                    }
                };
                Ok(Self::Replica { master, is_linked })
            }
            other => Err(Fault::not_understood(format!("unknown role {other:?}"))),
        }
    }
}

impl Replica {
    fn parse(line: &str) -> Result<Self, Fault> {
        let fields = Fields(
            line.split(',')
                .filter_map(|field| field.split_once('='))
                .collect(),
        );

        // The lag is negative after the server's clock was set back.
        let is_recent = fields.get::<i64>("lag")?.unsigned_abs() <= MAX_LAG_SECONDS;
        let is_online = fields.get::<String>("state")? == "online";
        Ok(Self {
            address: fields.address("ip", "port")?,
            is_streaming: is_online && is_recent,
            is_synchronising: !is_online,
        })
    }
}

impl SentinelState {
    pub(super) fn view(&self) -> Option<&SentinelView> {
        match self {
            Self::Monitoring(view) => Some(view),
            Self::Idle | Self::Shared => None,
        }
    }
}

impl SentinelView {
    /// Returns the replicas and the master.
    pub(super) fn servers(&self) -> impl Iterator<Item = &Instance> {
        self.replicas.iter().chain([&self.master])
    }

    pub(super) fn knows(&self, address: &str) -> bool {
        self.servers().any(|server| server.address == address)
    }

    /// Returns true if the master is at `address`, and no failover is in progress.
    pub(super) fn has_stable_master(&self, address: &str) -> bool {
        self.master.address == address && !self.master.is_failing_over
    }

    /// Returns true if this Sentinel hears neither from the master nor from any other Sentinel.
    pub(super) fn is_isolated(&self) -> bool {
        self.master.is_down && self.peers.iter().all(|peer| peer.is_silent)
    }
}

impl Instance {
    fn parse(pairs: &[(&str, &str)]) -> Result<Self, Fault> {
        let fields = Fields(pairs.iter().copied().collect());
        let flags: String = fields.get("flags")?;
        let has_flag = |wanted: &str| flags.split(',').any(|flag| flag == wanted);

        Ok(Self {
            name: fields.get("name")?,
            address: fields.address("ip", "port")?,
            is_down: has_flag("s_down"),
            is_disconnected: has_flag("disconnected"),
            is_silent: fields
                .optional::<i64>("last-hello-message")?
                .is_some_and(|age_ms| age_ms > MAX_HELLO_AGE_MS),
            is_failing_over: has_flag("failover_in_progress"),
        })
    }
}

impl MonitorSettings {
    /// Parses a reply to `SENTINEL MASTERS` that has one master.
    pub(super) fn parse(reply: &[String]) -> Result<Self, Fault> {
        let fields = Fields(pairs(reply).collect());
        let tuning = TUNING
            .into_iter()
            .map(|key| Ok((key, fields.get::<u64>(key)?.to_string())));
        Ok(Self {
            epoch: fields.get("config-epoch")?,
            quorum: fields.get("quorum")?,
            tuning: tuning.collect::<Result<_, Fault>>()?,
        })
    }
}

/// Parses a flattened Sentinel reply: pairs of field and value, in which `name` starts each instance.
pub(super) fn instances(reply: &[String]) -> Result<Vec<Instance>, Fault> {
    let pairs = Vec::from_iter(pairs(reply));
    pairs
        .chunk_by(|_, (next_field, _)| *next_field != "name")
        .map(Instance::parse)
        .collect()
}

/// Splits `HOST:PORT` into command arguments, without the brackets of an IPv6 address.
pub(super) fn split(address: &str) -> (&str, &str) {
    let (host, port) = address.rsplit_once(':').unwrap_or((address, ""));
    (host.trim_matches(['[', ']']), port)
}

fn pairs(reply: &[String]) -> impl Iterator<Item = (&str, &str)> {
    reply
        .chunks(2)
        .map(|pair| (pair[0].as_str(), pair.get(1).map_or("", String::as_str)))
}

struct Fields<'a>(BTreeMap<&'a str, &'a str>);

impl Fields<'_> {
    fn get<T: FromStr>(&self, name: &str) -> Result<T, Fault> {
        let value = self.0.get(name).and_then(|value| value.parse().ok());
        value.ok_or_else(|| Fault::not_understood(format!("field `{name}` is missing or invalid")))
    }

    /// Reads a field that only some roles or states have.
    fn optional<T: FromStr>(&self, name: &str) -> Result<Option<T>, Fault> {
        if !self.0.contains_key(name) {
            return Ok(None);
        }
        self.get(name).map(Some)
    }

    fn address(&self, host: &str, port: &str) -> Result<String, Fault> {
        Ok(url::address(
            &self.get::<String>(host)?,
            self.get::<u16>(port)?,
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MASTER: &str = "# Server\r\nredis_version:7.2.4\r\nloading:0\r\nrole:master\r\nmin_slaves_good_slaves:1\r\n\
        slave0:ip=fd00::2,port=6379,state=online,offset=9,lag=1\r\n\
        slave1:ip=10.0.0.3,port=6379,state=online,offset=2,lag=55\r\n\
        slave2:ip=10.0.0.4,port=6379,state=wait_bgsave,offset=0,lag=0\r\nmaster_replid:aa\r\nmaster_repl_offset:90\r\n";
    const REPLICA: &str = "redis_version:7.0.15\r\nrole:slave\r\nmaster_host:10.0.0.1\r\nmaster_port:6379\r\n\
        master_link_status:up\r\nmaster_replid:aa\r\nmaster_repl_offset:90\r\n";

    #[test]
    fn master_accepts_writes_once_loaded_and_replicated() {
        let master = Info::parse(MASTER).unwrap();
        assert_eq!(
            master.role,
            Role::Master {
                accepts_writes: true
            }
        );
        assert_eq!(master.streaming().collect::<Vec<_>>(), ["[fd00::2]:6379"]);
        for (from, to) in [("slaves:1", "slaves:0"), ("loading:0", "loading:1")] {
            assert_eq!(
                Info::parse(&MASTER.replace(from, to)).unwrap().role,
                Role::Master {
                    accepts_writes: false
                }
            );
        }
    }

    #[test]
    fn valkey_reports_its_own_version() {
        assert_eq!(Info::parse(MASTER).unwrap().version, "7.2.4");
        assert_eq!(
            Info::parse(&format!("{MASTER}valkey_version:9.1.0\r\n"))
                .unwrap()
                .version,
            "9.1.0"
        );
    }

    #[test]
    fn caught_up_requires_link_replication_id_and_offset() {
        let master = Info::parse(MASTER).unwrap();
        assert!(Info::parse(REPLICA).unwrap().has_caught_up_with(&master));
        for (from, to) in [(":up", ":down"), (":aa", ":bb"), (":90", ":89")] {
            assert!(
                !Info::parse(&REPLICA.replace(from, to))
                    .unwrap()
                    .has_caught_up_with(&master),
                "{to}"
            );
        }
    }

    #[test]
    fn unrecognised_replies_are_inconclusive() {
        for text in [
            "OK".to_owned(),
            MASTER.replace("role:master", "role:witness"),
            MASTER.replace(",lag=1", ""),
            REPLICA.replace("master_host", "host"),
            REPLICA.replace(":up", ":soon"),
        ] {
            assert!(Info::parse(&text).unwrap_err().is_inconclusive(), "{text}");
        }
        for reply in ["OK", "name a ip a flags slave", "name a ip a port 1"] {
            assert!(
                parse_instances(reply).unwrap_err().is_inconclusive(),
                "{reply}"
            );
        }
    }

    #[test]
    fn each_sentinel_instance_starts_with_its_name() {
        let found =
            parse_instances("name x ip a port 1 flags slave name y ip b port 2 flags s_down,slave")
                .unwrap();
        let found: Vec<_> = found
            .iter()
            .map(|it| (it.address.as_str(), it.is_down))
            .collect();
        assert_eq!(found, [("a:1", false), ("b:2", true)]);
    }

    fn parse_instances(reply: &str) -> Result<Vec<Instance>, Fault> {
        instances(&reply.split(' ').map(str::to_owned).collect::<Vec<_>>())
    }
}
