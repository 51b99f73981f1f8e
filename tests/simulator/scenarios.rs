//! Runs the production core in the simulated `world`, on simulated time and with seeded faults.

mod address_reuse;
mod bootstrap_faults;
mod bootstrap_protocol;
mod convergence;
mod coordinates;
mod datacenters;
mod departed_members;
mod detector_experiments;
mod encryption;
mod failure_detection;
mod foca_workarounds;
mod large_seed_lists;
mod lifecycle;
mod long_running;
mod mass_failure;
mod observers;
mod partition_recovery;
mod probe_interval;
mod reaping;
mod rediscovery;
mod repair;
mod replacements;
mod scale;
mod seed_coverage;
mod succession;
mod traffic_hash;
