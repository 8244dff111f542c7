//! `--kill-one`: kills a primary during writes, and looks for them on its successor.

use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use tsubame_transport::peer::Reply;

use super::{Connection, Error, Node, Options, START_TIMEOUT, print, start_node, wait_for};

/// The time of writing before the primary is killed.
const WRITE_TIME: Duration = Duration::from_millis(500);

/// Reports the outage and the acknowledged writes that are lost, and restarts the node.
pub(super) async fn run(options: &Options, nodes: &mut [Node], dir: &Path) -> io::Result<()> {
    // The hash tag selects the same shard in every run.
    let key = &format!("{{kill-one}}:{:016x}", rand::random::<u64>());
    let (old, primary) = find_primary(nodes, key).await?;
    primary.call::<i64>("SETBIT", &[key, "1", "1"]).await?;
    let (port, mut acknowledged) = (nodes[old].port, 1u64);
    print(&format!("Killing the primary on port {port} while a client writes to it.\n"));
    let write = async {
        while primary
            .call::<i64>("SETBIT", &[key, &(acknowledged + 1).to_string(), "1"])
            .await
            .is_ok()
        {
            acknowledged += 1;
        }
    };
    _ = tokio::time::timeout(WRITE_TIME, write).await;
    let (killed, last_bit) = (Instant::now(), acknowledged.to_string());
    nodes[old].process.kill()?;
    nodes[old].process.wait()?;
    let (new, primary) = find_primary(nodes, key).await?;
    let (successor, seconds) = (nodes[new].port, killed.elapsed().as_secs_f64());
    let found: u64 = primary.call("BITCOUNT", &[key, "0", &last_bit, "BIT"]).await?;
    primary.call::<i64>("DEL", &[key]).await?;
    print(&format!(
        "Its replica on port {successor} took over after an outage of {seconds:.1} s.\n\
         Lost {} of {acknowledged} acknowledged writes.\n",
        acknowledged.saturating_sub(found)
    ));
    nodes[old] = start_node(options, dir, port, nodes[old].admin_port)?;
    wait_for("the old primary to rejoin as a replica", START_TIMEOUT, async || {
        if !nodes[old].is_up().await? {
            return Ok(false);
        }
        let info = async { nodes[old].open().await?.info("replication").await }.await;
        Ok(info.is_ok_and(|it| it.text("master_link_status") == "up"))
    })
    .await?;
    print(&format!("Port {port} is back, as a replica of {successor}.\n\n"));
    Ok(())
}

/// Waits until a node accepts a write to `key`. Returns its index and a connection.
async fn find_primary(nodes: &[Node], key: &str) -> Result<(usize, Connection), Error> {
    let mut found = None;
    wait_for("a primary to accept writes", START_TIMEOUT, async || {
        for (index, node) in nodes.iter().enumerate() {
            if let Ok(conn) = node.open().await
                && accepts_write(node, &conn.address, key).await
            {
                found = Some((index, conn));
                break;
            }
        }
        Ok(found.is_some())
    })
    .await?;
    Ok(found.expect("the wait has succeeded"))
}

/// Uses a plain connection, because a [`Connection`] follows `MOVED` to another node.
async fn accepts_write(node: &Node, address: &str, key: &str) -> bool {
    let Ok(mut peer) = node.connector.connect_peer(address, START_TIMEOUT).await else {
        return false;
    };
    matches!(peer.request(&["SETBIT", key, "0", "0"]).await, Ok(Reply::Integer(_)))
}
