import java.util.List;
import java.util.Map;
import java.util.concurrent.locks.LockSupport;
import redis.clients.jedis.HostAndPort;
import redis.clients.jedis.JedisCluster;
import redis.clients.jedis.StreamEntryID;
import redis.clients.jedis.exceptions.JedisException;
import redis.clients.jedis.params.XReadGroupParams;
import redis.clients.jedis.resps.StreamEntry;

/** The consumer of the mode `feed`. See feed/consumers.py. */
final class FeedConsumer {
  private FeedConsumer() {}

  static void run(HostAndPort node) throws Exception {
    JedisCluster r = new JedisCluster(node);
    Thread thread = new Thread(() -> {
      while (true) {
        try {
          consume(r);
        } catch (JedisException error) {
          System.out.println("-" + Transcript.quote(error.toString()));
          LockSupport.parkNanos(100_000_000);
        }
      }
    });
    thread.setDaemon(true);
    thread.start();
    System.in.readAllBytes();
    System.exit(0);
  }

  private static void consume(JedisCluster r) {
    List<StreamEntry> entries = read(r, new StreamEntryID(), new XReadGroupParams());
    if (entries.isEmpty()) {
      read(r, StreamEntryID.XREADGROUP_UNDELIVERED_ENTRY, new XReadGroupParams().block(1000));
      return;
    }
    for (StreamEntry entry : entries) {
      System.out.println("+" + Transcript.json(List.of(entry.getID(), entry.getFields())));
    }
    var positions = entries.stream().map(StreamEntry::getID).toArray(StreamEntryID[]::new);
    r.xack("changes", "jedis", positions);
  }

  private static List<StreamEntry> read(JedisCluster r, StreamEntryID start, XReadGroupParams how) {
    var reply = r.xreadGroup("jedis", "consumer", how.count(200), Map.of("changes", start));
    return reply == null ? List.of() : reply.get(0).getValue();
  }
}
