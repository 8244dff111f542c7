//! Definitions in files, on replicas and in backups.

use super::{CREATE, index_info, keys, query, run, start};
use crate::backup::Storage;
use crate::support::commands::{assert_replies, call, info};
use crate::support::{Client, DEMOTE_ALL, Reply, encode, wait_until};
use crate::tools::cluster::terminate;
use crate::tools::import;

/// The added field has the name of an option of the field before it.
const DEFINE: &[&str] = &[
    "HSET d:1 g x SORTABLE y",
    CREATE,
    "FT.ALTER i SCHEMA ADD SORTABLE TAG",
    "FT.CREATE json ON JSON SCHEMA $.a AS a NUMERIC",
    "FT.CREATE dropped PREFIX 1 old: SCHEMA g TAG",
    "FT.ALIASADD alias dropped",
    "FT.ALIASUPDATE alias json",
    "HSET old:1 g x",
    "FT.DROPINDEX dropped DD",
    r#"JSON.SET j $ {"a":1}"#,
    "FT.SYNUPDATE i group SKIPINITIALSCAN skipinitialscan B",
    "FT.DICTADD words a b",
    "FT.DICTDEL words a",
    "HSET d:2 g x",
];

#[track_caller]
fn assert_defined(client: &mut Client) {
    assert_eq!([keys(client, "@g:{x}"), keys(client, "@SORTABLE:{y}")], ["d:1 d:2", "d:1"]);
    let found = r#"[:1, "j", ["a", "1"]]"#;
    wait_until("the alias works", || call(client, "FT.SEARCH alias @a:[1] RETURN 1 a") == found);
    assert_replies(client, &[("FT._LIST", "[+i, +json]"), ("DBSIZE", ":3")]);
    assert_eq!(call(client, "FT.SYNDUMP i"), r#"["b", ["group"], "skipinitialscan", ["group"]]"#);
}

#[test]
fn definitions_survive_a_restart_from_each_kind_of_file() {
    let no_preamble = ["--appendonly", "yes", "--aof-use-rdb-preamble", "no"];
    let checkpoint = [DEMOTE_ALL, &["--save", "3600 1"]].concat();
    for (options, command) in [
        (&["--appendonly", "no"][..], "SAVE"),
        (&["--appendonly", "yes"], "PING"),
        (&["--appendonly", "yes"], "BGREWRITEAOF"),
        (&no_preamble, "BGREWRITEAOF"),
        (&checkpoint, "PING"),
    ] {
        let mut server = start(options);
        let client = &mut server.client();
        wait_until("no rewrite runs", || {
            info(client, "persistence", "aof_rewrite_in_progress") == "0"
        });
        run(client, &[DEFINE, &[command]].concat());
        wait_until("no rewrite runs", || {
            info(client, "persistence", "aof_rewrite_in_progress") == "0"
        });
        server.restart(options);
        assert_defined(&mut server.client());
        assert_eq!(call(&mut server.client(), "FT.DICTDUMP words"), r#"["b"]"#);
    }
}

#[test]
fn replicas_get_definitions_from_the_stream_and_from_a_full_sync() {
    let primary = start(&["--repl-diskless-sync-delay", "0"]);
    let (client, follow) = (&mut primary.client(), format!("REPLICAOF 127.0.0.1 {}", primary.port));
    let replicas = [start(&[]), start(&[])];
    for (replica, lines) in replicas.iter().zip([DEFINE, &[]]) {
        let own = &mut replica.client();
        run(own, &["FT.CREATE stale SCHEMA g TAG", &follow]);
        wait_until("the link is up", || info(own, "replication", "master_link_status") == "up");
        run(client, lines);
        wait_until("the replica has the last write", || call(own, "EXISTS d:2") == ":1");
        assert_defined(own);
        assert!(call(own, "FT.DROPINDEX i").starts_with("-READONLY"));
    }
}

#[test]
fn restore_creates_the_indexes_of_a_snapshot() {
    let (source, target) = (start(&[]), start(&[]));
    run(&mut source.client(), &[DEFINE, &["SAVE"]].concat());
    let file = source.dir().join("dump.rdb");
    Storage::directory().succeed(&format!(
        "restore {} --to 127.0.0.1:{}",
        file.display(),
        target.port
    ));
    assert_defined(&mut target.client());
}

#[test]
fn import_creates_the_indexes_of_its_source() {
    let (source, target) = (start(&[]), start(&[]));
    let options = "FT.ALTER json SCHEMA ADD $.v AS v VECTOR HNSW 8 TYPE INT8 DIM 2 DISTANCE_METRIC IP \
        M 5 $.t AS t TEXT WEIGHT 2.5 PHONETIC dm:en NOSTEM SORTABLE $.s AS s GEOSHAPE FLAT $.g AS g TAG";
    let lines = DEFINE.iter().copied().filter(|line| !line.starts_with("FT.ALTER"));
    run(&mut source.client(), &Vec::from_iter(lines.chain([options])));
    run(&mut target.client(), &["FT.CREATE i SCHEMA other TAG"]);
    import::fail(&target, &source, "", "another search index");
    import::succeed(&target, &source, "--replace");
    run(&mut target.client(), &[DEFINE[2]]);
    assert_defined(&mut target.client());
    let [expected, actual] = [&source, &target].map(|server| {
        call(&mut server.client(), "FT.INFO json").split("+num_docs").next().map(str::to_owned)
    });
    assert_eq!(actual, expected);
}

#[test]
fn import_removes_the_definitions_that_its_source_drops_meanwhile() {
    let (source, target) = (start(&[]), start(&[]));
    let create = |name| format!("FT.CREATE {name} SCHEMA g TAG");
    let (from, to) = (&mut source.client(), &mut target.client());
    run(from, &[&create("kept"), &create("dropped"), "FT.ALIASADD a kept", "HSET d g x"]);
    run(from, &[&create("renewed"), "FT.SYNUPDATE renewed 1 a b"]);
    [&mut *from, &mut *to].into_iter().for_each(|client| run(client, &[&create("own")]));
    let tool = import::follow(&target, &source, "");
    run(to, &["FT.INFO dropped", "FT.INFO a", "FT.ALIASADD added renewed"]);
    run(from, &["FT.DROPINDEX own"]);
    run(
        from,
        &["FT.DROPINDEX dropped", "FT.ALIASDEL a", "FT.DROPINDEX renewed", &create("renewed")],
    );
    let report = terminate(tool);
    assert!(report["error"].is_null(), "{report:#}");
    assert_eq!(
        ["FT._LIST", "DBSIZE"].map(|line| call(to, line)),
        ["[+kept, +own, +renewed]", ":1"]
    );
    assert!(call(to, "FT.INFO a").starts_with('-'));
    assert_eq!(call(to, "FT.SYNDUMP added"), "[]");

    let tool = import::follow(&target, &source, "--replace --accept-losses");
    run(from, &["ACL SETUSER default -ft.info"]);
    terminate(tool);
    assert_eq!(call(to, "FT._LIST"), "[+kept, +own, +renewed]");
}

#[test]
fn import_keeps_the_definitions_of_its_target_when_the_source_alters_an_index() {
    let (source, target) = (start(&[]), start(&[]));
    let (from, to) = (&mut source.client(), &mut target.client());
    run(from, &["FT.CREATE copied SCHEMA g TAG", "FT.CREATE own SCHEMA g TAG"]);
    run(to, &["FT.CREATE own SCHEMA g TAG"]);
    let tool = import::follow(&target, &source, "");
    run(to, &["FT.ALIASADD alias copied"]);
    run(from, &["FT.ALTER copied SCHEMA ADD later TAG", "FT.ALTER own SCHEMA ADD later TAG"]);
    assert!(terminate(tool)["error"].to_string().contains("another search index"));
    assert_eq!(
        ["FT.INFO alias", "FT.INFO own"].map(|it| call(to, it).contains("later")),
        [true, false]
    );
}

/// A graph that is built again differs, because the scan finds the keys in another order.
#[test]
fn graph_of_a_vector_field_is_loaded_instead_of_being_built() {
    let mut server = start(&[]);
    let (client, mut request) = (&mut server.client(), Vec::new());
    run(client, &["FT.CREATE i SCHEMA v VECTOR HNSW 8 TYPE UINT8 DIM 2 DISTANCE_METRIC L2 M 4"]);
    for (x, y) in ('A'..='z').flat_map(|x| ('A'..='Z').map(move |y| (x, y))) {
        encode(&mut request, &["HSET", &format!("{x}{y}"), "v", &format!("{x}{y}")]);
    }
    client.send_raw(&request).expect("the server accepts requests");
    (0..58 * 26).for_each(|_| assert_eq!(client.read().ok(), Some(Reply::Int(1))));
    let save_graph = |server: &crate::support::Server| {
        let client = &mut server.client();
        let found = query(
            client,
            "*=>[KNN 1 @v $v EF_RUNTIME 10]",
            &["NOCONTENT", "PARAMS", "2", "v", "kK"],
        );
        assert_eq!(found.to_string(), r#"[:1, "kK"]"#);
        wait_until("the vectors are linked", || index_info(client, "unlinked_vectors") == ":0");
        run(client, &["CONFIG SET rdbcompression no", "SAVE"]);
        let file = std::fs::read(server.dir().join("dump.rdb")).expect("the file exists");
        let at = file.windows(20).position(|it| it == b"tsubame-search-graph").expect("a graph");
        file[at..at + 20_000].to_vec()
    };
    let before = save_graph(&server);
    server.restart(&[]);
    assert!(save_graph(&server) == before);
}

#[test]
fn changes_of_an_index_that_a_replica_has_skipped_do_not_stop_it() {
    let primary = start(&["--repl-diskless-sync-delay", "0"]);
    let replica = start(&["--replicaof", &format!("127.0.0.1 {}", primary.port)]);
    let (client, follower) = (&mut primary.client(), &mut replica.client());
    wait_until("the link is up", || call(follower, "INFO").contains("master_link_status:up"));
    for line in [
        "FT._ALTERIFNX i SCHEMA ADD n NUMERIC",
        "FT._ALIASADDIFNX a i",
        "FT.ALIASUPDATE a i",
        "FT.SYNUPDATE i 1 a b",
        "FT.ALIASDEL a",
        "FT.DROPINDEX i",
        "SET key value",
    ] {
        run(client, &[&format!("DEBUG REPLICATE {line}")]);
    }
    wait_until("the last write arrives", || call(follower, "EXISTS key") == ":1");
}

#[test]
fn unsupported_regular_expression_is_refused_in_a_new_schema_but_loads_from_a_file() {
    let options = ["--appendonly", "yes"];
    let mut server = start(&options);
    let client = &mut server.client();
    run(client, &[r#"FT.CREATE valid ON JSON SCHEMA $.a[?(@=~"^x")] AS a TAG"#]);
    let path = r#"$.a[?(@=~"^(?!tmp)")]"#;
    for path in [path, r#"$..a[?@.b&&!match(@.c,"(")]"#, r#"$[?count(@[?search(@,"[")])>0]"#] {
        for command in ["FT.CREATE i ON JSON SCHEMA", "FT.ALTER valid SCHEMA ADD"] {
            let reply = call(client, &format!("{command} {path} AS b TAG"));
            assert!(reply.starts_with('-') && reply.contains("regular expression"), "{reply}");
        }
    }
    assert_replies(client, &[("FT._LIST", "[+valid]")]);

    // This is the log of an earlier version.
    server.kill();
    let log = server.dir().join("appendonlydir/appendonly.aof.1.incr.aof");
    let mut bytes = std::fs::read(&log).expect("the AOF exists");
    for line in [
        &*format!("FT.CREATE i ON JSON SCHEMA {path} AS a TAG $.g AS g TAG"),
        &*format!("FT.ALTER i SCHEMA ADD {path} AS b TAG"),
        r#"JSON.SET d $ {"a":["x"],"g":"y"}"#,
    ] {
        encode(&mut bytes, &Vec::from_iter(line.split(' ')));
    }
    std::fs::write(log, bytes).expect("the AOF is writable");
    server.start_again(&options);
    assert_eq!(keys(&mut server.client(), "@g:{y}"), "d");
    run(&mut server.client(), &["SAVE"]);
    let (loaded, restored) = (&mut start(&[]), start(&[]));
    let file = server.dir().join("dump.rdb");
    std::fs::copy(&file, loaded.dir().join("dump.rdb")).expect("the snapshot exists");
    loaded.restart(&[]);
    let restore = format!("restore {} --to 127.0.0.1:{}", file.display(), restored.port);
    Storage::directory().succeed(&restore);
    for server in [&*loaded, &restored] {
        assert_eq!(keys(&mut server.client(), "@g:{y}"), "d");
    }
}
