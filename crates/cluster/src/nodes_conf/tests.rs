use proptest::prelude::*;

use super::*;

/// Written by Valkey 9.1.2 with all announce settings in use.
const VALKEY_NODES_CONF: &str = "\
85d9a2a4bd5327cba25cc3c2d2c8baf8c4af0ad9 127.0.0.1:27003@37003,,tls-port=0,shard-id=7fe37b9a8c6acc39f6df7e4c2ea12b59ae41b3f4 master - 0 1795310651000 1 connected 10001-16383
f387e54faba22a6d7e40b7e4282a64e4212bb705 127.0.0.1:27001@37001,one.example,availability-zone=az-1,client-tls-port=7778,client-tcp-port=7777,client-ipv6=::7,client-ipv4=10.1.2.3,tls-port=0,nodename=first,shard-id=e38e7fa14db06001ce41d5ad807be2a21bc4d9f5 myself,master - 0 0 0 connected 0-5000 [7->-85d9a2a4bd5327cba25cc3c2d2c8baf8c4af0ad9] [9000-<-85d9a2a4bd5327cba25cc3c2d2c8baf8c4af0ad9]
7eb0bac4671be482fe35ddba1b9e47fbe118fd52 127.0.0.1:27002@28002,,tls-port=0,shard-id=3d61aaf525241125e97d08e41e51eaab09a0123b master - 0 1795310651335 2 connected 5001 5003-10000
vars currentEpoch 2 lastVoteEpoch 0
";

#[test]
fn valkey_file_round_trips_exactly() {
    let conf = NodesConf::parse(VALKEY_NODES_CONF).expect("valid file");
    assert_eq!(conf.to_text(), VALKEY_NODES_CONF);
    assert_eq!(conf.current_epoch, 2);
    let me = &conf.nodes[1];
    assert_eq!(me.announce.availability_zone, "az-1");
    assert_eq!((me.announce.port, me.announce.tls_port), (7777, 7778));
    assert_eq!(me.address.bus_port, 37001);
    assert_eq!(conf.nodes[2].slots.ranges(), [(5001, 5001), (5003, 10000)]);
    assert_eq!(me.open_slots.len(), 2);
    assert!(!me.open_slots[0].importing && me.open_slots[1].importing);
}

#[test]
fn open_slots_use_the_valkey_encoding() {
    let open = &NodesConf::parse(VALKEY_NODES_CONF).expect("valid file").nodes[1].open_slots;
    let peer = open[0].peer;
    let encoded = encode_open_slots(open);
    assert_eq!(encoded, format!("7>{peer},9000<{peer},"));
    assert_eq!(decode_open_slots(&encoded), *open);
    assert_eq!(decode_open_slots(&format!("{encoded}16384<{peer},1<{peer},")), *open);
    assert_eq!(decode_open_slots("7>abc,,<,"), []);
}

#[test]
fn old_file_without_bus_ports_or_shard_ids_is_parsed() {
    let text = "\n85d9a2a4bd5327cba25cc3c2d2c8baf8c4af0ad9 ::1:7000 myself,primary - 0 0 3 \
                connected\nvars other 1 currentEpoch 9\n";
    let conf = NodesConf::parse(text).expect("valid old file");
    let address = &conf.nodes[0].address;
    assert_eq!((address.ip.as_str(), address.port, address.bus_port), ("::1", 7000, 17000));
    assert_eq!((conf.nodes[0].shard, conf.current_epoch), (None, 9));
}

#[test]
fn unknown_fields_are_skipped() {
    let text = VALKEY_NODES_CONF
        .replace(",availability-zone=az-1", ",replica-priority=5,availability-zone=az-1,later=x");
    assert_eq!(NodesConf::parse(&text).expect("valid file").to_text(), VALKEY_NODES_CONF);
}

#[test]
fn zone_name_without_escapes_is_read() {
    for zone in ["Frankfurt 1", "eu, west", " 100%25 ", "a\nb", "a master - 0 0 0 connected x"] {
        let mut expected = NodesConf::parse(VALKEY_NODES_CONF).expect("valid file");
        expected.nodes[1].announce.availability_zone = zone.to_owned();
        assert_eq!(NodesConf::parse(&VALKEY_NODES_CONF.replace("az-1", zone)).ok(), Some(expected));
    }
}

#[track_caller]
fn check_corrupted(change: impl Fn(&str) -> String) {
    let line = VALKEY_NODES_CONF.lines().nth(1).expect("line of this node");
    let text = VALKEY_NODES_CONF.replace(line, &change(line));
    let error = NodesConf::parse(&text).expect_err("corrupted file").to_string();
    assert!(error.starts_with("Unrecoverable error: corrupted cluster config file \""), "{error}");
}

#[test]
fn corrupted_file_is_rejected() {
    check_corrupted(|line| line.replace("f387", "F387"));
    check_corrupted(|line| line.replace("client-ipv4=", "client-ipv4"));
    check_corrupted(|line| line.split("az-1").next().unwrap_or_default().to_owned() + "a b");
    check_corrupted(|line| line.replace("0-5000", "0-16384"));
    check_corrupted(|line| line.replace("0-5000", "zero"));
    check_corrupted(|line| line.replace("[7->-", "[7-?-"));
    check_corrupted(|line| line.replace("@37001", "@70000"));
    check_corrupted(|line| line.replace("myself,", "me,"));
    check_corrupted(|line| line.replace("myself,", ""));
    check_corrupted(|line| line.split(" connected").next().unwrap_or_default().to_owned());
    check_corrupted(|line| format!("{line}\n{line}"));
    check_corrupted(|line| format!("{line}\nvars currentEpoch"));
}

#[test]
fn file_stays_locked_after_it_is_replaced() {
    let dir = std::env::temp_dir().join(format!("nodes-conf-test-{}", std::process::id()));
    fs::create_dir_all(&dir).expect("create the test directory");
    let path = dir.join("nodes.conf");
    let (mut file, conf) = NodesFile::open(&path).expect("file is not locked");
    assert_eq!(conf, None);
    let locked = |path: &Path| matches!(NodesFile::open(path), Err(NodesConfError::Locked(_)));
    assert!(locked(&path));
    file.save(VALKEY_NODES_CONF, true).expect("saved");
    assert!(locked(&path));
    drop(file);
    let (_file, conf) = NodesFile::open(&path).expect("lock was released");
    assert_eq!(conf.expect("file was saved").to_text(), VALKEY_NODES_CONF);
    assert_eq!(
        fs::read_dir(&dir).expect("read the test directory").count(),
        1,
        "a temporary file was left behind"
    );
    fs::remove_dir_all(&dir).expect("remove the test directory");
}

fn any_id() -> impl Strategy<Value = NodeId> {
    "[0-9a-f]{40}".prop_map(|id| NodeId::parse(id.as_bytes()).expect("a valid ID"))
}

/// The characters that the configuration or the bus accepts in a name or an address.
const NAME: &str = "[-!#-&(-+.-\\[\\]-~é\u{a0}]{0,12}";

fn any_slots() -> impl Strategy<Value = SlotSet> {
    prop::collection::vec((0..SLOTS, 0..3u16), 0..4).prop_map(|ranges| {
        let mut slots = SlotSet::new();
        let all = ranges.into_iter().flat_map(|(first, more)| first..=first + more);
        all.filter(|slot| *slot < SLOTS).for_each(|slot| _ = slots.insert(slot));
        slots
    })
}

prop_compose! {
    fn any_announce()(
        [hostname, human_nodename, ipv4, ipv6] in [NAME; 4],
        [port, tls_port] in any::<[u16; 2]>(),
        availability_zone in "(\\PC|[ ,=%\"'\\\\\n]|%20|,tls-port=1){0,8}",
    ) -> ClientAnnounce {
        ClientAnnounce { hostname, human_nodename, ipv4, ipv6, port, tls_port, availability_zone }
    }
}

prop_compose! {
    fn any_node()(
        (id, shard, replica_of) in (any_id(), any_id(), prop::option::of(any_id())),
        (ip, [port, tls_port, bus_port]) in (NAME, any::<[u16; 3]>()),
        announce in any_announce(),
        set_flags in prop::sample::subsequence(&FLAG_NAMES[1..], 0..4),
        ([ping_sent, pong_received, config_epoch], connected) in any::<([u64; 3], bool)>(),
        slots in any_slots(),
        open in prop::collection::vec((0..SLOTS, any_id(), any::<bool>()), 0..3),
    ) -> SavedNode {
        let mut flags = set_flags.iter().fold(NodeFlags::empty(), |all, it| all.union(it.0));
        if flags.intersects(NodeFlags::NOADDR) {
            flags.set(NodeFlags::FAIL, true);
        }
        let open = open.into_iter().map(|(slot, peer, importing)| OpenSlot { slot, peer, importing });
        SavedNode {
            id,
            shard: Some(shard),
            address: Address { ip, port, tls_port, bus_port },
            announce,
            flags,
            replica_of,
            ping_sent,
            pong_received,
            config_epoch,
            connected,
            slots,
            open_slots: open.collect(),
        }
    }
}

proptest! {
    #[test]
    fn every_state_loads_again(
        mut nodes in prop::collection::vec(any_node(), 1..4),
        current_epoch in any::<u64>(),
        [last_vote_epoch, shutdown_offset, recovery_offset] in any::<[Option<u64>; 3]>(),
        lost_slots in any_slots(),
        removed in prop::collection::vec(any_id(), 0..3),
        unheard_standbys in prop::collection::vec(any_id(), 0..3),
        site_role in prop::sample::select(&[None, Some(SiteRole::Active), Some(SiteRole::Standby)][..]),
    ) {
        nodes[0].flags.set(NodeFlags::MYSELF, true);
        // A lost address is compared only by its IP address and its bus port.
        let lost = nodes[1..].iter().map(|it| (it.id, Address { tls_port: 0, ..it.address.clone() }));
        let conf = NodesConf {
            lost_addresses: lost.collect(),
            nodes,
            current_epoch,
            last_vote_epoch,
            shutdown_offset,
            recovery_offset,
            lost_slots,
            removed,
            site_role,
            unheard_standbys,
        };
        let text = text::normalize_to_string(conf.to_text().as_bytes())?;
        prop_assert_eq!(NodesConf::parse_lines(&text)?, conf);
    }

    #[test]
    fn arbitrary_text_does_not_panic(text in "[ -~\n]{0,300}") {
        let _ = NodesConf::parse(&text);
    }

    #[test]
    fn corrupted_file_does_not_panic(
        at in any::<prop::sample::Index>(), byte in b' '..=b'~'
    ) {
        let mut text = VALKEY_NODES_CONF.as_bytes().to_vec();
        let at = at.index(text.len());
        text[at] = byte;
        let _ = NodesConf::parse(std::str::from_utf8(&text).expect("still ASCII"));
    }
}
