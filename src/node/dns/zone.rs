//! Indexes the usable members and servers by name, and answers queries from that. `docs/reference/services.md` lists the names.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
};

use chronik_core::view::{UsableMember, UsableServer, View};
use hickory_proto::{op::ResponseCode, rr::RecordType};

use super::{
    group::Group,
    record::{NamedRecord, Record, encode_name, labels_below, normalize_name},
    request::{CLASS_ANY, CLASS_IN, Question, Request},
    response::{Response, Transport},
    service::{self, Service},
    target,
};
use crate::services::server_list::ServerList;

/// What the agent knows at one moment.
pub(super) struct Contents<'a> {
    pub(super) view: &'a View,
    /// `None` if the servers are not known.
    pub(super) servers: Option<&'a ServerList>,
    pub(super) serial: u32,
}

/// The zone `CLUSTER.internal`. Its names are in lower case, with a dot after each label.
#[derive(Debug)]
pub(super) struct Zone {
    origin: String,
    /// The groups by the labels before the origin.
    groups: BTreeMap<String, Group>,
    /// The names of the services that depend on the list of servers, while that is not known.
    unknown_services: BTreeSet<String>,
    soa: NamedRecord,
    /// This agent, which is the only name server that it lists.
    name_server: Record,
    knows_members: bool,
    knows_servers: bool,
    knows_leader: bool,
    is_complete: bool,
}

impl Zone {
    pub(super) fn new(origin: &str, own_ip: IpAddr, contents: &Contents<'_>) -> Self {
        let encode = |name: &str| encode_name(name).expect("a cluster name fits into a label");
        let own_name = encode(&format!("ns.{origin}"));

        let mut zone = Self {
            origin: origin.to_owned(),
            groups: BTreeMap::new(),
            unknown_services: BTreeSet::new(),
            soa: NamedRecord {
                name: encode(origin),
                record: Record::start_of_authority(&own_name, contents.serial),
            },
            name_server: Record::name_server(&own_name).with_target(own_name, own_ip),
            knows_members: contents.view.members().is_some(),
            knows_servers: contents.servers.is_some(),
            knows_leader: contents.servers.is_some_and(|list| list.leader.is_some()),
            is_complete: contents.view.is_complete(),
        };

        zone.group("ns.").add_address(own_ip);
        let members = contents.view.members().unwrap_or_default();
        for member in members {
            zone.add_member(member);
        }
        for (endpoint, service) in service::by_name(members, contents.servers) {
            zone.add_service(endpoint.as_str(), &service);
        }
        for server in contents.servers.iter().flat_map(|list| &list.servers) {
            zone.add_host(server, &[""]);
            if server.leader {
                zone.add_host(server, &["leader."]);
            }
        }
        zone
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

    fn add_member(&mut self, member: &UsableMember) {
        // This name stands for the host, whatever the state of its services.
        let own_name = format!("{}.node.", member.name);
        self.group(&own_name).add_address(member.ip);

        let mut names = vec![own_name, "members.".to_owned()];
        for (key, value) in member.tags.iter() {
            names.push(format!("{key}.tag."));
            names.push(format!("{value}.{key}.tag."));
        }

        if member.is_draining {
            // Its names still exist, as they do while its checks fail.
            for name in &names {
                self.group(name);
            }
        } else {
            self.add_host(&member.server, &names);
        }
    }

    fn add_service(&mut self, endpoint: &str, service: &Service) {
        for name in [
            format!("{endpoint}.service"),
            format!("_{endpoint}._tcp.service"),
        ] {
            let name = normalize_name(&name);
            self.group(&name).add_service(service);
            if service.is_partial {
                self.unknown_services.insert(name);
            }
        }
    }

    fn add_host(&mut self, host: &Arc<UsableServer>, names: &[impl AsRef<str>]) {
        for name in names {
            let group = self.group(name.as_ref());
            group.add_endpoints(host);
            // A client that asks for addresses does not say which service it wants, so any failing check excludes the host.
            if !host.has_failing_check {
                group.add_address(host.ip);
            }
        }
    }

    /// Returns a group, which is created if necessary. So are its parents: a name exists if there is anything below it (RFC 8020).
    fn group(&mut self, name: &str) -> &mut Group {
        let name = name.to_ascii_lowercase();

        let mut child = name.as_str();
        while let Some((_, parent)) = child.split_once('.')
            && !self.groups.contains_key(parent)
        {
            self.groups.insert(parent.to_owned(), Group::default());
            child = parent;
        }
        self.groups.entry(name).or_default()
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
        let may_be_unknown = !self.is_complete && records.is_none_or(<[Record]>::is_empty);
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
        match name.rsplit_terminator('.').next() {
            Some("members" | "node" | "tag" | "ip") => self.knows_members,
            Some("service") => self.knows_members && !self.unknown_services.contains(name),
            Some("leader") => self.knows_leader,
            Some(_) | None => self.knows_servers,
        }
    }

    /// Returns the records of `name`, or `None` if it does not exist.
    fn records(&self, name: &str) -> Option<&[Record]> {
        // The closest group owns the name. The origin's is the last to be tried.
        let mut parent = name;
        loop {
            if let Some(group) = self.groups.get(parent) {
                let prefix = name.strip_suffix(parent)?;
                return group.records(prefix, &self.origin);
            }
            parent = parent.split_once('.')?.1;
        }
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
