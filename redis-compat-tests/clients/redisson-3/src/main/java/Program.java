import java.util.List;
import java.util.concurrent.CompletableFuture;
import org.redisson.Redisson;
import org.redisson.api.RLock;
import org.redisson.api.RedissonClient;
import org.redisson.config.Config;

/** Takes locks with the defaults of Redisson 3.51, which confirms each one with WAITAOF. */
public final class Program {
  public static void main(String[] args) {
    String address = "redis://" + args[1] + ":" + args[2];
    Config config = new Config();
    switch (args[0]) {
      // With `useSingleServer`, the library would not wait for the replica.
      case "replicated" -> config.useMasterSlaveServers().setMasterAddress(address)
          .addSlaveAddress("redis://" + args[1] + ":" + args[3]);
      case "cluster" -> config.useClusterServers().addNodeAddress(address);
      default -> config.useSentinelServers().setMasterName("mymaster").addSentinelAddress(address);
    }
    // The threads of the library would keep the process running.
    Thread.currentThread().setUncaughtExceptionHandler((thread, error) -> {
      for (Throwable cause = error; cause != null; cause = cause.getCause()) {
        System.err.println(cause);
      }
      System.exit(1);
    });
    RedissonClient client = Redisson.create(config);
    // Each tag belongs to another shard of a cluster.
    for (String tag : List.of("{a}", "{b}", "{c}")) {
      check(client.getLock(tag + "plain"));
      check(client.getFairLock(tag + "fair"));
      check(client.getReadWriteLock(tag + "write").writeLock());
    }
    System.out.println("{\"step\": \"done\"}");
    System.exit(0);
  }

  private static void check(RLock lock) {
    require(lock.tryLock(), lock, "was not granted");
    require(!CompletableFuture.supplyAsync(lock::tryLock).join(), lock, "was granted twice");
    lock.unlock();
    require(!lock.isLocked(), lock, "was not released");
  }

  private static void require(boolean condition, RLock lock, String problem) {
    if (!condition) {
      throw new IllegalStateException("the lock " + lock.getName() + " " + problem);
    }
  }
}
