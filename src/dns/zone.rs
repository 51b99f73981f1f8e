//! Answers a DNS query from the list of usable servers. `docs/how-to/clients.md` lists the names.

use std::net::IpAddr;

use chronik_core::node::ClusterName;
use hickory_proto::{
    op::{Edns, Header, Message, MessageType, Metadata, OpCode, Query, ResponseCode},
    rr::{
        DNSClass, Name, RData, Record, RecordType,
        rdata::{NS, SOA, SRV},
    },
    serialize::binary::BinDecodable as _,
};

use crate::{
    handle::Handle,
    server_list::{ShownServers, UsableServer},
};

/// The largest query, and the largest response over UDP. No path fragments a datagram of this size.
pub(super) const MAX_PAYLOAD: u16 = 1232;
/// Seconds for which answers may be cached, including negative ones. The list follows a crash in about that time.
const TTL: u32 = 1;

/// The protocol over which a query arrived.
#[derive(Debug, Clone, Copy)]
pub(super) enum Transport {
    Udp,
    Tcp,
}

/// The zone `CLUSTER.internal`.
#[derive(Debug, Clone)]
pub(super) struct Zone {
    pub(super) origin: Name,
    leader: Name,
    /// This agent, which is the only name server that it lists.
    name_server: Name,
    own_ip: IpAddr,
    handle: Handle,
}

impl Zone {
    pub(super) fn new(cluster: &ClusterName, own_ip: IpAddr, handle: Handle) -> Self {
        let [origin, leader, name_server] = ["", "leader", "ns"].map(|prefix| {
            below(&format!("{prefix}.{cluster}.internal"), &Name::root())
                .expect("a cluster name fits into a label")
        });
        Self { origin, leader, name_server, own_ip, handle }
    }

    /// Returns the encoded response, or `None` if the message is not a query.
    pub(super) fn respond(&self, bytes: &[u8], transport: Transport) -> Option<Vec<u8>> {
        let header =
            Header::from_bytes(bytes).ok().filter(|it| it.metadata.message_type == MessageType::Query)?;
        let mut response = Message::response(header.metadata.id, header.metadata.op_code);
        response.metadata = Metadata::response_from_request(&header.metadata);
        let Ok(request) = Message::from_vec(bytes) else {
            response.metadata.response_code = ResponseCode::FormErr;
            return response.to_vec().ok();
        };
        if let Some(edns) = &request.edns {
            // The DO bit is copied even by an unsigned zone (RFC 3225, 3).
            response
                .edns
                .insert(Edns::new())
                .set_max_payload(MAX_PAYLOAD)
                .set_dnssec_ok(edns.flags().dnssec_ok);
        }
        response.queries.extend(request.queries.first().cloned());
        response.metadata.response_code = match &request.queries[..] {
            _ if request.version() > 0 => ResponseCode::BADVERS,
            _ if request.metadata.op_code != OpCode::Query => ResponseCode::NotImp,
            [query] => self.answer(query, &mut response),
            _ => ResponseCode::FormErr,
        };
        let limit = match transport {
            Transport::Udp => request.max_payload().min(MAX_PAYLOAD),
            Transport::Tcp => u16::MAX,
        };
        let encode = |message: &Message| message.to_vec().ok().filter(|bytes| bytes.len() <= limit.into());
        encode(&response).or_else(|| {
            // Missing additional records are no reason to truncate (RFC 2181, 9).
            response.additionals.clear();
            encode(&response).or_else(|| encode(&response.truncate()))
        })
    }

    fn answer(&self, query: &Query, response: &mut Message) -> ResponseCode {
        let (name, kind) = (query.name(), query.query_type());
        let is_transfer = matches!(kind, RecordType::AXFR | RecordType::IXFR);
        if !self.origin.zone_of(name) || query.query_class() != DNSClass::IN || is_transfer {
            return ResponseCode::Refused;
        }
        let ShownServers { index, list } = self.handle.usable_servers();
        let Some(list) = list.ok().filter(|list| list.leader.is_some() || !self.leader.zone_of(name)) else {
            return ResponseCode::ServFail;
        };
        let mut records: Vec<_> = list.servers.iter().flat_map(|server| self.records(server)).collect();
        records.extend([
            self.soa(index),
            Record::from_rdata(self.origin.clone(), TTL, RData::NS(NS(self.name_server.clone()))),
            Record::from_rdata(self.name_server.clone(), TTL, RData::from(self.own_ip)),
        ]);
        response.metadata.authoritative = true;
        for record in &records {
            let is_asked = record.name == *name && (kind == record.record_type() || kind == RecordType::ANY);
            if is_asked && !response.answers.contains(record) {
                response.answers.push(Record::from_rdata(name.clone(), TTL, record.data.clone()));
                if let RData::SRV(SRV { target, .. }) | RData::NS(NS(target)) = &record.data {
                    let address = records.iter().find(|it| it.name == *target);
                    let address = address.filter(|it| !response.additionals.contains(it));
                    response.additionals.extend(address.cloned());
                }
            }
        }
        // Many clients take the first answer, so the query's random id chooses it.
        match usize::from(response.metadata.id).checked_rem(response.answers.len()) {
            Some(first) => response.answers.rotate_left(first),
            None => response.authorities.push(self.soa(index)),
        }
        // A name exists if there is anything below it (RFC 8020).
        if records.iter().any(|it| name.zone_of(&it.name)) {
            ResponseCode::NoError
        } else {
            ResponseCode::NXDomain
        }
    }

    /// Returns the SOA record. Its serial number wraps, and its timers are unused, because the zone has no secondaries.
    fn soa(&self, index: u64) -> Record {
        let soa = SOA::new(self.name_server.clone(), Name::root(), index as u32, 3_600, 600, 86_400, TTL);
        Record::from_rdata(self.origin.clone(), TTL, RData::SOA(soa))
    }

    fn records(&self, server: &UsableServer) -> Vec<Record> {
        let parents = || std::iter::once(&self.origin).chain(server.leader.then_some(&self.leader));
        let mut records: Vec<_> = parents().map(|parent| (parent.clone(), RData::from(server.ip))).collect();
        for (service, endpoint) in services(server) {
            let Some((target, ip, port)) = self.target(endpoint) else { continue };
            records.extend(ip.map(|ip| (target.clone(), RData::from(ip))));
            let names = parents().filter_map(|parent| below(&format!("_{service}._tcp"), parent));
            // HAProxy sends no traffic to a target with the weight 0.
            records.extend(names.map(|name| (name, RData::SRV(SRV::new(0, 1, port, target.clone())))));
        }
        records.into_iter().map(|(name, data)| Record::from_rdata(name, TTL, data)).collect()
    }

    /// Splits `HOST:PORT`. An SRV target must be a name, so an IP address gets one in this zone.
    fn target(&self, endpoint: &str) -> Option<(Name, Option<IpAddr>, u16)> {
        let (host, port) = endpoint.rsplit_once(':')?;
        let ip = host.trim_matches(['[', ']']).split('%').next()?.parse().ok();
        let name = match ip {
            Some(IpAddr::V4(ip)) => below(&format!("{}.ip", ip.to_string().replace('.', "-")), &self.origin),
            Some(IpAddr::V6(ip)) => below(&format!("{:032x}.ip", ip.to_bits()), &self.origin),
            None => below(host, &Name::root()),
        };
        Some((name?, ip, port.parse().ok()?))
    }
}

/// Returns the server's endpoints by service name. etcd's clients use both of their names if both exist, so `client`
/// stands in for one only if the server has neither.
fn services(server: &UsableServer) -> impl Iterator<Item = (&str, &str)> {
    let all = || server.endpoints.iter().map(|(name, endpoint)| (name.as_str(), endpoint.as_str()));
    let has_etcd_name = all().any(|(name, _)| matches!(name, "etcd-client" | "etcd-client-ssl"));
    let client = all().find(|(name, _)| *name == "client" && !has_etcd_name);
    all().chain(client.map(|(_, endpoint)| ("etcd-client", endpoint)))
}

/// Returns the name `labels.parent`, unless it is too long.
fn below(labels: &str, parent: &Name) -> Option<Name> {
    let labels = labels.split('.').filter(|label| !label.is_empty()).map(str::as_bytes);
    Name::from_labels(labels.chain(parent.iter())).ok()
}
