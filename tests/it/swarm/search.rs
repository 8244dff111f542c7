//! The feature `Search`. An id is a document, and is read back only through the index. Each group
//! also has a marker, which transactions move between [`MARKERS`] documents.

use rand::Rng;
use rand::rngs::StdRng;

use super::checks::items;
use super::deployment::{
    Addresses, Command, Deployment, Router, call_once, command, eventually, expect_ok, text,
};
use super::operator::shut_down;
use super::plan::{Feature, Plan};
use crate::support::{Reply, Server};

const MARKERS: usize = 4;

/// Enough for a graph, which needs 1,000 vectors.
const VECTORS: usize = 1200;
const DIMENSIONS: usize = 16;

/// The script can become long and be rolled back.
const MOVE_SCRIPT: &str = "for i = 3, #ARGV do \
    redis.call('HSET', ARGV[i], 'marker', i == ARGV[1] + 3 and 'on' or 'off', 'group', ARGV[2]) \
    for _ = 1, 10000 do end end";

/// Creates the index, unless it exists. A crash may have lost it. Also creates a temporary index with
/// one document per group, whose timer fires during the next phase, and one that excludes such keys.
pub(super) fn create(plan: &Plan, addresses: &Addresses, is_first_phase: bool) {
    if !plan.has(Feature::Search) {
        return;
    }
    let router = &mut Router::new(addresses);
    // There are no documents yet, so the option must hide none.
    create_with(router, if is_first_phase { "SKIPINITIALSCAN" } else { "" });
    // A cluster refuses the option.
    if plan.is_cluster() {
        return;
    }
    for (name, options) in [("temporary", Vec::new()), ("excluded", command!["SKIPINITIALSCAN"])] {
        let keys = Vec::from_iter((0..plan.groups).map(|group| plan.key(group, name)));
        for (group, key) in keys.iter().enumerate() {
            router.call(group, command!["HSET", key, "n", group]);
        }
        let start = command!["FT._CREATEIFNX", name, "TEMPORARY", 1, "PREFIX", keys.len()];
        router.call(0, [start, keys, options, command!["SCHEMA", "n", "NUMERIC"]].concat());
    }
}

/// Drops the temporary indexes, and checks that the excluded keys remain.
pub(super) fn drop_temporary(plan: &Plan, router: &mut Router, may_have_lost_writes: bool) {
    if !plan.has(Feature::Search) || plan.is_cluster() {
        return;
    }
    for name in ["temporary", "excluded"] {
        router.call(0, command!["FT._DROPINDEXIFX", name]);
    }
    for group in (0..plan.groups).filter(|_| !may_have_lost_writes) {
        let exists = router.call(group, command!["EXISTS", plan.key(group, "excluded")]);
        assert_eq!(exists, Reply::Int(1), "the excluded key of group {group} was deleted");
    }
}

/// Returns a command that stores `id`.
pub(super) fn add(plan: &Plan, group: usize, id: u64) -> Command {
    command![
        "HSET",
        plan.key(group, &format!("doc:{id}")),
        "group",
        group,
        "id",
        id,
        "text",
        format!("word{id} common")
    ]
}

/// Returns the commands that move the marker of a group.
pub(super) fn move_marker(plan: &Plan, group: usize, rng: &mut StdRng) -> Vec<Command> {
    let keys = (0..MARKERS).map(|number| plan.key(group, &format!("doc:marker:{number}")));
    let chosen = rng.random_range(0..MARKERS);
    if plan.has(Feature::Scripts) && rng.random() {
        // While a slot moves key by key, an undeclared key may be on the other node.
        let declared = if plan.has(Feature::KeyMigration) { MARKERS } else { 1 };
        let (start, keys) = (command!["EVAL", MOVE_SCRIPT, declared], Vec::from_iter(keys));
        return vec![[start, keys[..declared].to_vec(), command![chosen, group], keys].concat()];
    }
    let writes = keys.enumerate().map(|(number, key)| {
        command!["HSET", key, "marker", if number == chosen { "on" } else { "off" }, "group", group]
    });
    [command!["MULTI"]].into_iter().chain(writes).chain([command!["EXEC"]]).collect()
}

/// Checks on any server that the index has one marker of a group, or none of its documents.
pub(super) fn check_marker(router: &mut Router, port: u16, group: usize) {
    let query = format!("@group:{{{group}}} @marker:{{on|off}}");
    let search = command![
        "FT.SEARCH",
        "index",
        query,
        "RETURN",
        1,
        "marker",
        "WITHSORTKEYS",
        "SORTBY",
        "marker"
    ];
    if let Some([Reply::Array(found)]) = router.send_to(port, &[search]).as_deref() {
        let markers: Vec<String> = found.iter().skip(2).step_by(3).map(text).collect();
        let loaded =
            found.iter().skip(3).step_by(3).map(|it| format!("${}", text(&items(it.clone())[1])));
        assert_eq!(Vec::from_iter(loaded), markers, "the contents differ from the index on {port}");
        assert!(
            markers.is_empty() || markers == ["$off", "$off", "$off", "$on"],
            "{markers:?} on {port}"
        );
    }
}

/// Returns the ids that the index has for a group, after comparing them with their documents.
pub(super) fn read(router: &mut Router, group: usize) -> Vec<Reply> {
    create_with(router, "");
    let query = format!("@group:{{{group}}} common @id:[0 +inf]");
    let search = command!["FT.SEARCH", "index", query, "RETURN", 1, "id", "LIMIT", 0, 1_000_000];
    let hits = items(router.call(group, search));
    let ids = hits[1..].chunks(2).map(|hit| (text(&hit[0]), items(hit[1].clone()).remove(1)));
    ids.inspect(|(key, id)| assert!(key.ends_with(&format!(":doc:{}", text(id))), "{key}"))
        .map(|it| it.1)
        .collect()
}

/// Deletes, replaces and expires a third of the vectors of a `COSINE` graph, which makes every node
/// remove them in the background. Checks that the others are found.
pub(super) fn check_vector_removal(plan: &Plan, deployment: &Deployment<'_>, rng: &mut StdRng) {
    if !plan.has(Feature::Search) {
        return;
    }
    let (router, prefix) = (&mut Router::new(&deployment.addresses()), plan.key(0, "vector:"));
    let create = format!(
        "FT._CREATEIFNX vectors PREFIX 1 {prefix} SCHEMA v VECTOR HNSW 10 TYPE FLOAT32 \
         DIM {DIMENSIONS} DISTANCE_METRIC COSINE M 4 EF_CONSTRUCTION 20"
    );
    router.call(0, create.split(' ').map(str::to_owned).collect());
    let key = |number: usize| format!("{prefix}{number}");
    // The four characters are a number from 2 to 8.
    let mut vector = || {
        let mut element =
            |_| [(); 3].map(|()| rng.random_range('!'..='~')).into_iter().chain(['@']);
        String::from_iter((0..DIMENSIONS).flat_map(&mut element))
    };
    let send = |router: &mut Router, commands: Vec<Command>| {
        eventually(|| match router.send(router.owner(0), 0, &commands) {
            Some(replies) if replies.iter().all(|it| matches!(it, Reply::Int(_))) => Ok(()),
            replies => Err(format!("{:?} failed: {:.200}", commands[0], format!("{replies:?}"))),
        });
        // A graph removes its deleted vectors before it links new ones.
        eventually(|| {
            let info = router.call(0, command!["FT.INFO", "vectors"]).to_string();
            if info.contains("unlinked_vectors, :0,") { Ok(()) } else { Err(info) }
        });
    };
    let mut vectors = Vec::from_iter((0..VECTORS).map(|_| vector()));
    let write = |number: usize, vector: &String| command!["HSET", key(number), "v", vector];
    send(router, Vec::from_iter((0..VECTORS).map(|it| write(it, &vectors[it]))));
    let removed = VECTORS / 4;
    let mut changes = Vec::from_iter((0..removed).map(|number| match number % 2 {
        0 => command!["DEL", key(number)],
        _ => command!["PEXPIREAT", key(number), 1],
    }));
    for (number, old) in vectors.iter_mut().enumerate().take(VECTORS / 3).skip(removed) {
        *old = vector();
        changes.push(write(number, old));
    }
    send(router, changes);
    let targets = Vec::from_iter((removed..VECTORS).step_by(20));
    let hits = targets.iter().filter(|number| {
        let search = command!["FT.SEARCH", "vectors", "*=>[KNN 1 @v $v EF_RUNTIME 40]"];
        let options = command!["NOCONTENT", "PARAMS", 2, "v", vectors[**number], "DIALECT", 2];
        text(&items(router.call(0, [search, options].concat()))[1]) == key(**number)
    });
    let hits = hits.count();
    assert!(10 * hits >= 8 * targets.len(), "found {hits} of {} vectors", targets.len());
    router.call(0, command!["FT.DROPINDEX", "vectors", "DD"]);
}

/// Sends a primary the definitions of another cluster, which would delete the index.
/// [`check_flush`] notices if they have an effect.
pub(super) fn send_foreign_definitions(plan: &Plan, deployment: &Deployment<'_>) {
    if !plan.has(Feature::Search) || !plan.is_cluster() {
        return;
    }
    let foreign = Server::start(&["--cluster-enabled", "yes"]);
    for line in
        ["CLUSTER ADDSLOTSRANGE 0 16383", "FT.CREATE index SCHEMA n TAG", "FT.DROPINDEX index"]
    {
        expect_ok(foreign.port, line);
    }
    let reply = foreign.client().call(&["FT._CATALOG", "0"]);
    let Reply::Bulk(entries) = reply else { panic!("{reply}") };
    let server = &deployment.servers[deployment.primaries()[0]];
    eventually(|| match server.client().call(&[&b"FT._MERGE"[..], &entries]) {
        Reply::Bulk(_) => Ok(()),
        reply => Err(reply.to_string()),
    });
}

/// Flushes every primary, restarts the first one in between, and checks that the index is gone.
pub(super) fn check_flush(plan: &Plan, deployment: &mut Deployment<'_>) {
    if !plan.has(Feature::Search) {
        return;
    }
    let wait_for_list = |port, expected: &str| {
        eventually(|| match call_once(port, "FT._LIST").map(|reply| reply.to_string()) {
            Some(list) if list == expected => Ok(()),
            list => Err(format!("node {port} has the indexes {list:?}")),
        });
    };
    let primaries = deployment.primaries();
    for (step, node) in primaries.iter().copied().enumerate() {
        wait_for_list(deployment.port(node), "[+index]");
        expect_ok(deployment.port(node), "FLUSHALL");
        if step == 0 {
            shut_down(&mut deployment.servers[node], Some("SHUTDOWN NOW"));
            deployment.start_again(node);
        }
    }
    primaries.into_iter().for_each(|node| wait_for_list(deployment.port(node), "[]"));
}

fn create_with(router: &mut Router, option: &str) {
    if !items(router.call(0, command!["FT._LIST"])).iter().any(|name| text(name) == "index") {
        let schema = "group TAG id NUMERIC text TEXT marker TAG SORTABLE";
        let line = format!("FT._CREATEIFNX index {option} FILTER exists(@group) SCHEMA {schema}");
        router.call(0, line.split_whitespace().map(str::to_owned).collect());
    }
}
