//! Indexes the usable members and servers by name, and answers queries from that. `docs/reference/services.md` lists the names.

use std::{
    collections::BTreeSet,
    net::IpAddr,
    sync::{Arc, OnceLock},
};

use chronik_core::view::{UsableMember, View};
use hickory_proto::{op::ResponseCode, rr::RecordType};

use super::{
    branches::{Branches, Parent},
    names::Names,
    record::{NamedRecord, Record, encode_name, labels_below, normalize_name},
    request::{CLASS_ANY, CLASS_IN, Question, Request},
    response::{Response, Transport},
    service, target,
};
use crate::services::server_list::ServerList;

/// What the agent knows at one moment.
pub(super) struct Contents {
    pub(super) view: Arc<View>,
    /// `None` if the servers are not known.
    pub(super) servers: Option<Arc<ServerList>>,
    pub(super) serial: u32,
}

/// The zone `CLUSTER.internal`. Its names are in lower case, with a dot after each label. Each part is indexed by the
/// first query for it.
#[derive(Debug)]
pub(super) struct Zone {
    origin: String,
    own_ip: IpAddr,
    view: Arc<View>,
    servers: Option<Arc<ServerList>>,
    soa: NamedRecord,
    /// This agent, which is the only name server that it lists.
    name_server: Record,
    /// The origin itself, `leader.` and `ns.`.
    server_names: OnceLock<Names>,
    member_names: OnceLock<Names>,
    services: OnceLock<Services>,
    nodes: OnceLock<Branches>,
    tags: OnceLock<Branches>,
}

#[derive(Debug, Default)]
struct Services {
    names: Names,
    /// The names that depend on the list of servers, while that is not known.
    unknown: BTreeSet<String>,
}

impl Zone {
    pub(super) fn new(origin: &str, own_ip: IpAddr, contents: Contents) -> Self {
        let encode = |name: &str| encode_name(name).expect("a cluster name fits into a label");
        let own_name = encode(&format!("ns.{origin}"));

        Self {
            origin: origin.to_owned(),
            own_ip,
            view: contents.view,
            servers: contents.servers,
            soa: NamedRecord {
                name: encode(origin),
                record: Record::start_of_authority(&own_name, contents.serial),
            },
            name_server: Record::name_server(&own_name).with_target(own_name, own_ip),
            server_names: OnceLock::new(),
            member_names: OnceLock::new(),
            services: OnceLock::new(),
            nodes: OnceLock::new(),
            tags: OnceLock::new(),
        }
    }

    /// Returns the encoded response, or `None` if the message is not a query.
    pub(super) fn respond(&self, message: &[u8], transport: Transport) -> Option<Vec<u8>> {
        let request = Request::parse(message)?;
        let mut response = Response::new(&request, transport);

        let code = match request.valid_question() {
            Ok(question) => self.answer(question, &mut response),
            Err(code) => code,
        };
        Some(response.finish(code))
    }

    /// Adds the records that answer `question` to `response`, and returns the response code.
    fn answer(&self, question: &Question<'_>, response: &mut Response<'_>) -> ResponseCode {
        let Some(name) = labels_below(&question.name, &self.origin) else {
            return ResponseCode::Refused;
        };
        let is_transfer = matches!(question.kind, RecordType::AXFR | RecordType::IXFR);
        if !matches!(question.class, CLASS_IN | CLASS_ANY) || is_transfer {
            return ResponseCode::Refused;
        }

        // A target resolves whatever this agent knows, because clients keep SRV answers while it knows nothing.
        let address = target::address(name).map(Record::address);
        if address.is_some() || name == target::PARENT {
            self.add_records(address.iter(), question.kind, response);
            return ResponseCode::NoError;
        }

        // Unlike a negative answer, SERVFAIL does not claim that the name has no records.
        let records = self.records(name);
        let may_be_unknown = !self.view.is_complete() && records.is_none_or(<[Record]>::is_empty);
        if may_be_unknown || !self.has_list_for(name) {
            return ResponseCode::ServFail;
        }

        let Some(records) = records else {
            response.add_authority(&self.soa);
            return ResponseCode::NXDomain;
        };
        if name.is_empty() {
            let of_zone = [&self.soa.record, &self.name_server];
            self.add_records(records.iter().chain(of_zone), question.kind, response);
        } else {
            self.add_records(records.iter(), question.kind, response);
        }
        ResponseCode::NoError
    }

    /// Returns true if the agent has the list from which the records of `name` come.
    fn has_list_for(&self, name: &str) -> bool {
        let knows_members = self.view.members().is_some();
        let servers = self.servers.as_ref();

        match top_label(name) {
            "members" | "node" | "tag" | "ip" => knows_members,
            "service" => knows_members && !self.services().unknown.contains(name),
            "leader" => servers.is_some_and(|list| list.leader.is_some()),
            _ => servers.is_some(),
        }
    }

    /// Returns the records of `name`, or `None` if it does not exist.
    fn records<'a>(&'a self, name: &str) -> Option<&'a [Record]> {
        let origin = &self.origin;
        let in_branches = |branches: &'a OnceLock<Branches>, parent| {
            let branches = branches.get_or_init(|| Branches::new(parent, self.view.working()));
            branches.records(name, self.view.working(), origin)
        };

        match top_label(name) {
            "node" => in_branches(&self.nodes, Parent::Node),
            "tag" => in_branches(&self.tags, Parent::Tag),
            "members" => self.member_names().records(name, origin),
            "service" => self.services().names.records(name, origin),
            _ => self.server_names().records(name, origin),
        }
    }

    fn members(&self) -> &[UsableMember] {
        self.view.members().unwrap_or_default()
    }

    fn member_names(&self) -> &Names {
        self.member_names.get_or_init(|| {
            let mut names = Names::default();
            for member in self.members() {
                names.add_member("members.", member);
            }
            names
        })
    }

    fn server_names(&self) -> &Names {
        self.server_names.get_or_init(|| {
            let mut names = Names::default();
            names.group("ns.").add_address(self.own_ip);

            for server in self.servers.iter().flat_map(|list| &list.servers) {
                names.add_host("", server);
                if server.leader {
                    names.add_host("leader.", server);
                }
            }
            names
        })
    }

    fn services(&self) -> &Services {
        self.services.get_or_init(|| {
            let mut services = Services::default();
            for (endpoint, service) in service::by_name(self.members(), self.servers.as_deref()) {
                for name in [
                    format!("{endpoint}.service"),
                    format!("_{endpoint}._tcp.service"),
                ] {
                    let name = normalize_name(&name);
                    services.names.group(&name).add_service(&service);
                    if service.is_partial {
                        services.unknown.insert(name);
                    }
                }
            }
            services
        })
    }

    /// Returns the number of groups that the queries so far have built.
    #[cfg(test)]
    pub(super) fn built_groups(&self) -> usize {
        let services = self.services.get().map(|services| &services.names);
        let whole = [self.server_names.get(), self.member_names.get(), services];
        let branches = [self.nodes.get(), self.tags.get()].into_iter().flatten();

        let built = whole
            .into_iter()
            .flatten()
            .chain(branches.flat_map(Branches::built));
        built.map(Names::count).sum()
    }

    /// Answers with those of a name's `records` that have the type `kind`.
    fn add_records<'a>(
        &self,
        records: impl Iterator<Item = &'a Record>,
        kind: RecordType,
        response: &mut Response<'_>,
    ) {
        let wants_all = kind == RecordType::ANY;
        let answers: Vec<_> = records
            .filter(|record| wants_all || record.kind == kind)
            .collect();
        if answers.is_empty() {
            response.add_authority(&self.soa);
        } else {
            response.add_answers(answers);
        }
    }
}

/// Returns the label before the origin, which is empty for the origin itself.
fn top_label(name: &str) -> &str {
    name.rsplit_terminator('.').next().unwrap_or_default()
}
