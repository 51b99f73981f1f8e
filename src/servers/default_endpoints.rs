//! The endpoints that each kind of server has by default. Members identify each other by the first one.
//!
//! They lie outside the drivers because every agent, also one that is built without those, finds other members' servers
//! by these names.

pub(crate) mod chronik {
    use crate::kind::DefaultEndpoint;

    pub(crate) const ALL: &[DefaultEndpoint] = &[
        RAFT,
        KAFKA,
        DefaultEndpoint {
            names: &["wal"],
            port: 9291,
        },
    ];

    /// The Raft port, by which members identify each other.
    pub(crate) const RAFT: DefaultEndpoint = DefaultEndpoint {
        names: &["raft"],
        port: 5001,
    };
    pub(crate) const KAFKA: DefaultEndpoint = DefaultEndpoint {
        names: &["kafka"],
        port: 9092,
    };
}

pub(crate) mod etcd {
    use crate::kind::DefaultEndpoint;

    pub(crate) const ALL: &[DefaultEndpoint] = &[PEER, CLIENT];

    /// The peer port, under the endpoint names that templates accept.
    pub(crate) const PEER: DefaultEndpoint = DefaultEndpoint {
        names: &["peer", "etcd-peer"],
        port: 2380,
    };
    pub(crate) const CLIENT: DefaultEndpoint = DefaultEndpoint {
        names: &["client", "etcd-client"],
        port: 2379,
    };
}

pub(crate) mod nats {
    use crate::kind::DefaultEndpoint;

    pub(crate) const ALL: &[DefaultEndpoint] = &[
        DefaultEndpoint {
            names: &["nats"],
            port: 4222,
        },
        ROUTE,
    ];

    pub(crate) const ROUTE: DefaultEndpoint = DefaultEndpoint {
        names: &["nats-route"],
        port: 6222,
    };
}

pub(crate) mod rabbitmq {
    use crate::kind::DefaultEndpoint;

    pub(crate) const ALL: &[DefaultEndpoint] = &[
        DefaultEndpoint {
            names: &["rabbitmq"],
            port: 25672,
        },
        DefaultEndpoint {
            names: &["amqp"],
            port: 5672,
        },
    ];
}

pub(crate) mod redis {
    use crate::kind::DefaultEndpoint;

    pub(crate) const ALL: &[DefaultEndpoint] = &[SERVER, SENTINEL];

    pub(crate) const SERVER: DefaultEndpoint = DefaultEndpoint {
        names: &["redis"],
        port: 6379,
    };
    pub(crate) const SENTINEL: DefaultEndpoint = DefaultEndpoint {
        names: &["redis-sentinel"],
        port: 26379,
    };
}

pub(crate) mod zookeeper {
    use crate::kind::DefaultEndpoint;

    pub(crate) const ALL: &[DefaultEndpoint] = &[PEER, ELECTION, CLIENT];

    /// The quorum port, whose address identifies a member.
    pub(crate) const PEER: DefaultEndpoint = DefaultEndpoint {
        names: &["peer", "zk-peer"],
        port: 2888,
    };
    /// The port on which the members elect their leader.
    pub(crate) const ELECTION: DefaultEndpoint = DefaultEndpoint {
        names: &["election", "zk-election"],
        port: 3888,
    };
    /// The port for clients.
    pub(crate) const CLIENT: DefaultEndpoint = DefaultEndpoint {
        names: &["client", "zk-client"],
        port: 2181,
    };
}
