//! Serde types as values, hash fields and stream entry fields.

use std::path::Path;

use serde::{Deserialize, Serialize};
use tsubame_client::{Executed, Fields, Json};

use crate::on_both_servers;
use crate::streams::{id, start_with_entries};

on_both_servers! {
    structs_round_trip_and_bad_data_is_reported,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct User {
    name: String,
    score: f64,
    tags: Vec<String>,
    email: Option<String>,
}

async fn structs_round_trip_and_bad_data_is_reported(binary: &Path) {
    let (_server, client) = start_with_entries(binary, 1).await;
    let ada = User { name: "Ada".into(), score: 1.0, tags: vec!["admin".into()], email: None };

    client.set("json", Json(&ada).encode().unwrap()).await.unwrap();
    let values: Vec<Option<Json<User>>> = client.mget(["json", "none"]).as_().await.unwrap();
    assert_eq!(values, [Some(Json(ada.clone())), None]);
    client.rpush("list", ["1", "x"]).await.unwrap();
    assert_eq!(client.lrange("list", 0, 0).as_::<Vec<Json<u8>>>().await.unwrap(), [Json(1)]);
    let error = client.lindex("list", 1).as_::<Json<u8>>().await.unwrap_err();
    assert_eq!((error.kind(), error.executed()), ("decode", Executed::Yes));

    let read_hash = || client.hgetall("hash").as_::<Option<Fields<User>>>();
    assert_eq!(read_hash().await.unwrap(), None);
    assert_eq!(client.hset("hash", Fields(&ada).encode().unwrap()).await.unwrap(), 3);
    client.hincrbyfloat("hash", "score", 1).await.unwrap();
    assert_eq!(read_hash().await.unwrap(), Some(Fields(User { score: 2.0, ..ada.clone() })));
    client.hset("hash", ("score", "high")).await.unwrap();
    let error = read_hash().await.unwrap_err().to_string();
    assert!(error.contains("field `score`: expected f64"), "{error}");

    client.xadd("x", id(2), Fields(&ada).encode().unwrap()).await.unwrap();
    let entries = client.xrange("x", "-", "+").await.unwrap();
    assert_eq!(entries[1].decode::<User>().unwrap(), ada);
    let error = entries[0].decode::<User>().unwrap_err().to_string();
    assert_eq!(error, "failed to decode the reply: entry 1-0: missing field `name`");
}
