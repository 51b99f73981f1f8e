//! Simulates hosts as network namespaces joined by a bridge, whose firewall rules cause partitions and packet loss.
//! This process is attached to the bridge itself, so the rules do not affect it.

use std::{
    collections::BTreeSet,
    io::{Read as _, Write as _},
    net::Ipv4Addr,
    process::{Child, Command, Stdio},
};

/// The hosts and the rules between them.
pub(crate) struct BridgeNetwork {
    /// Processes that hold a namespace each, and end when their standard input does.
    holders: Vec<Child>,
    cuts: Vec<OneWayPartition>,
    /// Loss rate in thousandths for each active packet loss fault.
    losses: Vec<u32>,
}

/// A one-way partition: packets from one set of hosts to the other are dropped.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct OneWayPartition {
    pub(crate) from: BTreeSet<usize>,
    pub(crate) to: BTreeSet<usize>,
}

/// The address of a host.
pub(crate) fn addr(host: usize) -> Ipv4Addr {
    Ipv4Addr::new(10, 77, 0, 10 + u8::try_from(host).unwrap())
}

/// The address of this process on the bridge.
pub(crate) const OWN_ADDR: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 200);

fn mac(host: usize) -> String {
    format!("02:77:00:00:00:{:02x}", 10 + host)
}

impl BridgeNetwork {
    pub(crate) fn new(hosts: usize) -> Self {
        let holders: Vec<Child> = (0..hosts).map(|_| spawn_namespace_holder()).collect();
        let neighbour = |host: usize, device: &str| {
            format!(
                "neigh replace {} lladdr {} dev {device} nud permanent",
                addr(host),
                mac(host)
            )
        };
        let mut lines = vec![
            "link set lo up".to_owned(),
            "link add br0 type bridge".to_owned(),
            format!("link set br0 address {}", mac(100)),
            "link set br0 type bridge mcast_snooping 0 stp_state 0 forward_delay 0".to_owned(),
            "link set br0 up".to_owned(),
            format!("addr add {OWN_ADDR}/16 dev br0"),
        ];
        for (host, holder) in holders.iter().enumerate() {
            lines.push(format!(
                "link add p{host} type veth peer name eth0 address {} netns {}",
                mac(host),
                holder.id()
            ));
            lines.push(format!("link set p{host} master br0"));
            lines.push(format!("link set p{host} up"));
            lines.push(neighbour(host, "br0"));
        }
        ip(&mut Command::new("ip"), &lines);
        for (host, holder) in holders.iter().enumerate() {
            let mut lines = vec![
                "link set lo up".to_owned(),
                format!("addr add {}/16 dev eth0", addr(host)),
            ];
            lines.push("link set eth0 up".to_owned());
            lines.extend(
                (0..hosts)
                    .filter(|other| *other != host)
                    .map(|other| neighbour(other, "eth0")),
            );
            lines.push(format!(
                "neigh replace {OWN_ADDR} lladdr {} dev eth0 nud permanent",
                mac(100)
            ));
            let mut inside = Command::new("nsenter");
            ip(
                inside
                    .arg(format!("--net=/proc/{}/ns/net", holder.id()))
                    .arg("ip"),
                &lines,
            );
        }
        let network = Self {
            holders,
            cuts: Vec::new(),
            losses: Vec::new(),
        };
        network.apply();
        network
    }

    /// Returns a command prefix that executes its arguments on a host, in the same process, which is killed when this
    /// thread ends.
    pub(crate) fn command_prefix(&self, host: usize) -> [String; 5] {
        let place = format!("--net=/proc/{}/ns/net", self.holders[host].id());
        [
            "nsenter".to_owned(),
            place,
            "setpriv".to_owned(),
            "--pdeathsig".to_owned(),
            "KILL".to_owned(),
        ]
    }

    pub(crate) fn cut(&mut self, cut: &OneWayPartition) {
        self.cuts.push(cut.clone());
        self.apply();
    }

    pub(crate) fn heal(&mut self, cut: &OneWayPartition) {
        if let Some(place) = self.cuts.iter().position(|other| other == cut) {
            self.cuts.remove(place);
        }
        self.apply();
    }

    pub(crate) fn add_loss(&mut self, thousandths: u32) {
        self.losses.push(thousandths);
        self.apply();
    }

    pub(crate) fn remove_loss(&mut self, thousandths: u32) {
        if let Some(place) = self.losses.iter().position(|other| *other == thousandths) {
            self.losses.remove(place);
        }
        self.apply();
    }

    /// Replaces the firewall rules atomically.
    fn apply(&self) {
        let ports = |hosts: &BTreeSet<usize>| {
            let ports: Vec<String> = hosts.iter().map(|host| format!("\"p{host}\"")).collect();
            format!("{{ {} }}", ports.join(", "))
        };
        let cuts = self.cuts.iter();
        let mut rules: Vec<String> = cuts
            .map(|cut| {
                format!(
                    "iifname {} oifname {} drop",
                    ports(&cut.from),
                    ports(&cut.to)
                )
            })
            .collect();
        let losses = self.losses.iter();
        rules.extend(
            losses.map(|loss| format!("ether type ip numgen random mod 1000 < {loss} drop")),
        );
        let chain = format!(
            "type filter hook forward priority 0; policy accept; {}",
            rules.join("; ")
        );
        let text = format!(
            "table bridge n\ndelete table bridge n\ntable bridge n {{\nchain passing {{ {chain};\n}}\n}}\n"
        );
        run_with_stdin(Command::new("nft").args(["-f", "-"]), &text);
    }
}

/// Adds or removes a host's address in this process's namespace, so that it can send from that address.
pub(crate) fn borrow_addr(host: usize, adds: bool) {
    let verb = if adds { "add" } else { "del" };
    ip(
        &mut Command::new("ip"),
        &[format!("addr {verb} {}/32 dev lo", addr(host))],
    );
}

/// Starts a process that holds a new namespace, and waits until it does.
fn spawn_namespace_holder() -> Child {
    let mut command = Command::new("unshare");
    command
        .args(["-n", "sh", "-c", "echo; exec cat"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped());
    let mut child = command.spawn().unwrap();
    child.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
    child
}

fn ip(command: &mut Command, lines: &[String]) {
    run_with_stdin(command.args(["-batch", "-"]), &(lines.join("\n") + "\n"));
}

fn run_with_stdin(command: &mut Command, text: &str) {
    let piped = command
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped());
    let mut child = piped.spawn().unwrap();
    child
        .stdin
        .take()
        .unwrap()
        .write_all(text.as_bytes())
        .unwrap();
    let output = child.wait_with_output().unwrap();
    assert!(
        output.status.success(),
        "{command:?}: {}\n{text}",
        String::from_utf8_lossy(&output.stderr)
    );
}

impl Drop for BridgeNetwork {
    fn drop(&mut self) {
        for holder in &mut self.holders {
            holder.kill().ok();
            holder.wait().ok();
        }
    }
}
