//! Provides an isolated network with real name servers on port 53 and a private `/etc/resolv.conf`, so that the C
//! library and the provider resolve under the same conditions. It uses namespaces and leaves the host unchanged.

use std::{
    fs,
    net::IpAddr,
    path::{Path, PathBuf},
    process::Command,
};

use crate::{
    daemon::{Daemon, free_port},
    example_process::example,
};

/// The setup script. It brings up loopback with BIND's addresses, adds a link that drops all packets, and bind-mounts
/// `resolv.conf` from the directory `$0`.
const SETUP: &str = "ip link set lo up && ip addr add 127.0.0.18 dev lo && ip addr add 127.0.0.19 dev lo \
    && ip link add black-hole type veth peer name dark && ip link set dark up \
    && ip addr add 10.255.0.1/24 dev black-hole && ip link set black-hole up \
    && ip neigh add 10.255.0.2 lladdr 02:00:00:00:00:02 dev black-hole nud permanent \
    && mount --bind \"$0/resolv.conf\" \"$(realpath /etc/resolv.conf)\" && echo up >&2 && exec sleep infinity";

/// The zone file of `svc.test`.
const ZONE: &str = "$ORIGIN svc.test.\n$TTL 60\n@ SOA ns root 1 3600 600 86400 5\n@ NS ns\nns A 127.0.0.11\n\
    _c._udp SRV 1 0 7001 a\n_c._udp SRV 2 0 7002 b\na A 10.0.0.1\nb A 10.0.0.2\nm A 10.0.0.1\nm A 10.0.0.2\n";

/// A zone that delegates `svc.test` to another name server.
const DELEGATING_ZONE: &str = "$ORIGIN test.\n$TTL 60\n@ SOA ns.other. root 1 3600 600 86400 5\n@ NS ns.other.\nsvc NS ns.other.\n";

const KNOT: &str = "server:\n  rundir: \"DIR\"\n  listen: 127.0.0.11@53\nlog:\n  - target: stderr\n    any: info\n\
    database:\n  storage: \"DIR\"\nzone:\n  - domain: svc.test\n    file: \"DIR/svc.zone\"\n    zonefile-load: whole\n    journal-content: none\n";

/// The configuration of unbound, which forwards the zone's queries to knot. On one of its addresses it refuses all
/// queries.
const UNBOUND: &str = "server:\n  do-daemonize: no\n  use-syslog: no\n  logfile: \"\"\n  verbosity: 1\n  username: \"\"\n  chroot: \"\"\n  directory: \"DIR\"\n  pidfile: \"\"\n\
    \x20 do-not-query-localhost: no\n  module-config: \"MODULES\"\n  local-zone: \"test.\" nodefault\nINTERFACES\n\
    stub-zone:\n  name: \"svc.test\"\n  stub-addr: 127.0.0.11\nremote-control:\n  control-enable: no\n";

/// The configuration of BIND, which refuses queries on one address and returns referrals on another.
const NAMED: &str = "options { directory \"DIR\"; pid-file none; session-keyfile none; managed-keys-directory \"DIR\"; \
    listen-on { 127.0.0.18; 127.0.0.19; }; listen-on-v6 { none; }; recursion no; dnssec-validation no; };\n\
    controls { };\n\
    view refusing { match-destinations { 127.0.0.18; }; };\n\
    view referring { match-destinations { 127.0.0.19; }; zone test { type primary; file \"DIR/test.zone\"; }; };\n";

/// A running network with its servers.
pub(crate) struct IsolatedDnsNetwork {
    root: Daemon,
    dir: PathBuf,
    servers: Vec<Daemon>,
}

impl IsolatedDnsNetwork {
    /// Starts all servers.
    pub(crate) fn start() -> Self {
        let dir =
            PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join(format!("island-{}", free_port()));
        fs::create_dir_all(&dir).unwrap();
        let file = |name: &str, text: &str| {
            let path = dir.join(name);
            fs::write(&path, text.replace("DIR", dir.to_str().unwrap())).unwrap();
            path
        };
        file("resolv.conf", "");
        file("svc.zone", ZONE);
        file("test.zone", DELEGATING_ZONE);
        let unbound = |name, modules, interfaces: &str| {
            file(
                name,
                &UNBOUND
                    .replace("MODULES", modules)
                    .replace("INTERFACES", interfaces),
            )
        };
        let knot = file("knot.conf", KNOT);
        let good = unbound(
            "good.conf",
            "iterator",
            "  interface: 127.0.0.14\n  interface: 127.0.0.15\n  interface-action: 127.0.0.15 refuse",
        );
        let anchor = format!(
            "  interface: 127.0.0.12\n  trust-anchor: \"svc.test. DS 12345 13 2 {}\"",
            "00".repeat(32)
        );
        let bogus = unbound("bogus.conf", "validator iterator", &anchor);
        let named = file("named.conf", NAMED);
        let mut command = Command::new("unshare");
        command.args([
            "--user",
            "--map-root-user",
            "--net",
            "--mount",
            "--propagation",
            "private",
            "sh",
            "-c",
            SETUP,
        ]);
        let (root, _) = Daemon::start(command.arg(&dir), "up");
        let mut network = Self {
            root,
            dir,
            servers: Vec::new(),
        };
        network.serve(&["knotd", "-c"], &knot, "server started");
        network.serve(&["unbound", "-d", "-c"], &good, "start of service");
        network.serve(&["unbound", "-d", "-c"], &bogus, "start of service");
        network.serve(&["named", "-g", "-c"], &named, "running");
        let dnsmasq = [
            "dnsmasq",
            "-k",
            "--no-resolv",
            "--no-hosts",
            "--pid-file=",
            "--bind-interfaces",
            "--user=",
            "--group=",
            "--log-facility=-",
        ];
        network.serve(
            &[&dnsmasq[..], &["--listen-address=127.0.0.16", "-C"]].concat(),
            Path::new("/dev/null"),
            "started",
        );
        let forwarding = ["--listen-address=127.0.0.17", "--server=127.0.0.11", "-C"];
        network.serve(
            &[&dnsmasq[..], &forwarding].concat(),
            Path::new("/dev/null"),
            "using nameserver",
        );
        network
    }

    /// Adds a forwarding name server at `fe80::53%black-hole`. This namespace's interfaces do not appear in `/sys`.
    pub(crate) fn serve_link_local(&mut self) {
        let added = self
            .enter("ip")
            .args(["addr", "add", "fe80::53/64", "dev", "black-hole", "nodad"])
            .status();
        assert!(added.unwrap().success());
        let config = self.dir.join("link-local.conf");
        let interfaces = "  interface: fe80::53%black-hole\n  access-control: fe80::/10 allow";
        let text = UNBOUND
            .replace("MODULES", "iterator")
            .replace("INTERFACES", interfaces);
        fs::write(&config, text.replace("DIR", self.dir.to_str().unwrap())).unwrap();
        self.serve(&["unbound", "-d", "-c"], &config, "start of service");
    }

    fn serve(&mut self, command: &[&str], file: &Path, ready: &'static str) {
        let (server, _) =
            Daemon::start(self.enter(command[0]).args(&command[1..]).arg(file), ready);
        self.servers.push(server);
    }

    /// Returns a command that runs inside the network's namespaces.
    fn enter(&self, program: &str) -> Command {
        let mut command = Command::new("nsenter");
        command
            .args([
                "--user",
                "--net",
                "--mount",
                "--preserve-credentials",
                "--target",
                &self.root.id().to_string(),
                "--",
            ])
            .arg(program)
            // Debian installs servers in directories that are only on root's `PATH`.
            .env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin");
        command
    }

    /// Writes `/etc/resolv.conf`.
    pub(crate) fn write_resolv_conf(&self, text: &str) {
        fs::write(self.dir.join("resolv.conf"), text).unwrap();
    }

    /// Makes `/etc/resolv.conf` disappear inside the network. A mount point cannot be deleted, so this covers `/etc`.
    pub(crate) fn hide_resolv_conf(&self) {
        let mut mount = self.enter("mount");
        let status = mount.args(["-t", "tmpfs", "tmpfs", "/etc"]).status();
        assert!(status.unwrap().success());
    }

    /// Returns the addresses that the C library resolves `name` to.
    pub(crate) fn resolve_with_libc(&self, name: &str) -> Vec<IpAddr> {
        let output = self
            .enter("getent")
            .args(["ahosts", name])
            .output()
            .unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        let lines = text.lines().filter(|line| line.contains("STREAM"));
        let mut ips: Vec<IpAddr> = lines
            .map(|line| line.split_whitespace().next().unwrap().parse().unwrap())
            .collect();
        ips.sort();
        ips
    }

    /// Runs the provider for `spec` and returns its output lines: addresses, warnings or errors.
    pub(crate) fn run_provider(&self, spec: &str) -> Vec<String> {
        let output = self
            .enter(example().to_str().unwrap())
            .arg(spec)
            .output()
            .unwrap();
        let bytes = [output.stdout, output.stderr].concat();
        String::from_utf8(bytes)
            .unwrap()
            .lines()
            .map(str::to_owned)
            .collect()
    }
}

impl Drop for IsolatedDnsNetwork {
    fn drop(&mut self) {
        self.servers.clear();
        let _ = fs::remove_dir_all(&self.dir);
    }
}
