//! Merges the deployment's agents with a second cluster of the same name.

use std::time::Duration;

use chronik_core::bootstrap::Author;

use super::{Deployment, HostIndex, SimBootstrapSettings, Simulation, raft};

impl Deployment {
    /// Bootstraps a cluster of one voter on a further host, and then joins its agent to the deployment's.
    pub(crate) fn merge_with_rival(&mut self) {
        let settings = SimBootstrapSettings::expect(1);
        let rival = self.world.add_server(settings, Vec::new());
        self.world.attach_server(rival);
        self.world.start(rival);
        self.wait_for(|it| {
            let cluster = it.world.machine(rival).bootstrap_status().cluster.as_ref();
            cluster.is_some_and(|cluster| cluster.established)
        });

        self.world.set_seeds(rival, vec![Simulation::addr_of(0)]);
        self.world
            .set_seeds(0, [0, 1, 2, rival].map(Simulation::addr_of).to_vec());
        self.run_for(Duration::from_secs(30));
    }

    /// Runs `bootstrap resolve` on each of the deployment's hosts, and keeps the cluster of host 0.
    pub(crate) fn abandon_rival(&mut self) {
        let status = self.world.machine(0).bootstrap_status();
        let kept = status.cluster.as_ref().unwrap().id;
        for host in 0..self.hosts.len() {
            if !self.has_agent(host) {
                continue;
            }
            let result = self.world.drive_machine(host, |machine, now| {
                machine.bootstrap().resolve(kept, Author::default(), now)
            });
            assert!(result.is_ok(), "n{host} does not know the cluster");
        }
    }

    /// Returns true if the host's agent cannot choose between the clusters.
    pub(crate) fn is_in_conflict(&self, host: HostIndex) -> bool {
        self.world.decision_name(host) == "conflict"
    }

    /// Returns true if the servers list the host as a voter or learner.
    pub(crate) fn is_admitted(&self, host: HostIndex) -> bool {
        raft::member_at(self.raft.configuration(), host).is_some()
    }
}
