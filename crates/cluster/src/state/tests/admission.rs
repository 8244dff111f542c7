//! The messages that a node with a password believes.

use std::sync::Arc;

use crate::message::{Body, HeartbeatKind, Message, MessageFlags};
use crate::nodes_conf::NodesConf;
use crate::settings::ClusterSettings;
use crate::state::{Admission, Cluster, Output, Proof};

const ADMISSION: Admission = Admission { needs_password: true, generation: 1 };
const CURRENT: Proof = Proof::Current { generation: 1 };
const OWN_IP: &str = "10.0.0.1";
const MEMBER_IP: &str = "10.0.0.2";

fn node(port: u16) -> Cluster {
    let settings = ClusterSettings { port, ..ClusterSettings::default() };
    let mut cluster = Cluster::new(Arc::new(settings), port.into(), 1);
    cluster.set_admission(ADMISSION);
    cluster
}

fn heartbeat(sender: &Cluster, kind: HeartbeatKind) -> Message {
    sender.build_message(Body::heartbeat(kind))
}

/// Returns a node, and a member that it has met without any proof.
fn pair() -> (Cluster, Cluster) {
    let (mut own, member) = (node(7000), node(7001));
    own.meet(1, MEMBER_IP.parse().unwrap(), 7001, 17001);
    let link = own.nodes().find_map(|(_, node)| node.link).unwrap();
    own.on_connected(1, link);
    own.on_message(1, link, 0, &heartbeat(&member, HeartbeatKind::Pong));
    assert!(own.find(&member.myself().id).is_some());
    (own, member)
}

/// Delivers a message on a new inbound link. Returns `true` if that stays open.
fn deliver(own: &mut Cluster, ip: &str, message: &Message, proof: Proof) -> bool {
    let link = own.on_accepted(1, ip.into(), OWN_IP.into());
    own.outputs.clear();
    own.set_proof(link, proof);
    own.on_message(1, link, 0, message);
    own.link(link).is_some()
}

#[test]
fn unknown_node_needs_a_current_key_even_for_a_reply() {
    for kind in [HeartbeatKind::Ping, HeartbeatKind::Meet] {
        for proof in [Proof::None, Proof::Retired, CURRENT] {
            let (mut own, message) = (node(7000), heartbeat(&node(7001), kind));
            assert_eq!(deliver(&mut own, OWN_IP, &message, proof), proof == CURRENT);
            let has_replied = own.outputs.iter().any(|it| matches!(it, Output::Send { .. }));
            assert_eq!(has_replied, proof == CURRENT);
        }
    }
}

#[test]
fn member_that_has_proved_a_key_needs_one_even_after_a_restart() {
    let (mut own, member) = pair();
    let ping = heartbeat(&member, HeartbeatKind::Ping);
    assert!(deliver(&mut own, MEMBER_IP, &ping, Proof::None) && own.has_unproven_member());
    assert!(deliver(&mut own, MEMBER_IP, &ping, CURRENT) && !own.has_unproven_member());
    let conf = NodesConf::parse(&own.nodes_conf().to_text()).unwrap();
    let mut own = Cluster::load(&conf, own.settings().clone(), 1, 1);
    own.set_admission(ADMISSION);
    assert!(!deliver(&mut own, MEMBER_IP, &ping, Proof::None));
    assert!(deliver(&mut own, MEMBER_IP, &ping, Proof::Retired));
}

#[test]
fn retired_keys_are_needed_until_each_member_has_shown_the_newest_ones() {
    let (mut own, member) = pair();
    let ping = heartbeat(&member, HeartbeatKind::Ping);
    for proof in [Proof::Retired, Proof::Current { generation: 0 }, CURRENT] {
        deliver(&mut own, MEMBER_IP, &ping, proof);
        assert_eq!(own.confirm_keys(1, 1), proof == CURRENT);
    }
}

#[test]
fn newest_nodes_that_cannot_prove_a_password_are_reported_until_they_join() {
    let mut own = node(7000);
    let ports = |own: &Cluster| Vec::from_iter(own.refused_nodes().map(|it| it.port));
    assert!(!deliver(
        &mut own,
        MEMBER_IP,
        &heartbeat(&node(7001), HeartbeatKind::Meet),
        Proof::None
    ));
    assert_eq!(own.refused_nodes().count(), 0);
    for port in (7001..=7010).chain([7010]) {
        let mut meet = heartbeat(&node(port), HeartbeatKind::Meet);
        let header = meet.header.as_mut().unwrap();
        (header.message_flags, header.ports.port) = (MessageFlags::empty(), port);
        assert!(!deliver(&mut own, MEMBER_IP, &meet, Proof::None));
        assert!(own.outputs.iter().all(|it| matches!(it, Output::Close { .. })));
    }
    assert_eq!(ports(&own), Vec::from_iter(7003..=7010));
    own.meet(1, MEMBER_IP.parse().unwrap(), 7010, 17010);
    let link = own.nodes().find_map(|(_, node)| node.link).unwrap();
    own.on_connected(1, link);
    own.on_message(1, link, 0, &heartbeat(&node(7010), HeartbeatKind::Pong));
    assert_eq!(ports(&own), Vec::from_iter(7003..=7009));
    own.tick(600_001);
    assert_eq!(own.refused_nodes().count(), 0);
}

#[test]
fn only_a_node_on_this_host_is_checked_with_the_password() {
    for (ip, port, is_checked) in [
        (OWN_IP, 7002, true),
        ("127.0.0.1", 7002, true),
        (MEMBER_IP, 7002, false),
        ("10.0.0.3", 7002, false),
        (OWN_IP, 7000, false),
    ] {
        let mut meet = heartbeat(&node(7002), HeartbeatKind::Meet);
        let header = meet.header.as_mut().unwrap();
        header.message_flags = MessageFlags::empty();
        (header.ip, header.ports.port) = (MEMBER_IP.into(), port);
        let (mut own, _) = pair();
        assert!(!deliver(&mut own, ip, &meet, Proof::None));
        let checked = own.outputs.iter().find_map(|output| match output {
            Output::CheckApplicant(applicant) => Some(applicant.address.ip.as_str()),
            _ => None,
        });
        assert_eq!(checked, is_checked.then_some(ip), "{ip}:{port}");
    }
}
