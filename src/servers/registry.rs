//! Lists the supported kinds of server. To add one, write its module with a `descriptor::DESCRIPTOR`, declare the
//! module in `lib.rs`, and append a line here.
//!
//! `Kind`, `ServerFlag`, the help texts and the names of the built-in templates are all generated from this list.

/// Calls the macro `$generate` with the list of kinds. Each entry is `Variant(Address) in module`, where `Address` is
/// the type of what follows `=` in `--server`.
///
/// The list is a macro so that `Kind` can be defined below the drivers that use it, and `ServerFlag` above them.
macro_rules! with_kinds {
    ($generate:ident) => {
        $generate! {
            Chronik(Url) in chronik,
            Etcd(Url) in etcd,
            Nats(Url) in nats,
            RabbitMq(Url) in rabbitmq,
            Redis(Url) in redis,
            ZooKeeper(Url) in zookeeper,
            Hooks(PathBuf) in hooks,
        }
    };
}

pub(super) use with_kinds;
