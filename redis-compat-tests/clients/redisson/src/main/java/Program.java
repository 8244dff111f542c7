import java.time.Duration;
import java.util.ArrayList;
import java.util.Collections;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeMap;
import java.util.concurrent.ArrayBlockingQueue;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.Callable;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import org.redisson.Redisson;
import org.redisson.api.BatchOptions;
import org.redisson.api.RBatch;
import org.redisson.api.RLocalCachedMap;
import org.redisson.api.RLock;
import org.redisson.api.RMapCache;
import org.redisson.api.RRateLimiter;
import org.redisson.api.RScript;
import org.redisson.api.RStream;
import org.redisson.api.RTransaction;
import org.redisson.api.RateType;
import org.redisson.api.RedissonClient;
import org.redisson.api.TransactionOptions;
import org.redisson.api.options.LocalCachedMapOptions;
import org.redisson.api.stream.StreamAddArgs;
import org.redisson.api.stream.StreamCreateGroupArgs;
import org.redisson.api.stream.StreamMessageId;
import org.redisson.api.stream.StreamReadGroupArgs;
import org.redisson.api.redisnode.RedisNodes;
import org.redisson.client.codec.StringCodec;
import org.redisson.config.Config;
import org.redisson.config.Protocol;

/** Tests Redisson's locks, queues, maps and other objects, which use scripts and Pub/Sub. */
public final class Program {
  private static String address;

  private static RedissonClient client(boolean isCluster, Protocol protocol) {
    Config config = new Config();
    config.setCodec(StringCodec.INSTANCE).setProtocol(protocol).setThreads(4).setNettyThreads(4);
    if (isCluster) {
      config.useClusterServers().addNodeAddress(address).setMasterConnectionMinimumIdleSize(2).setSlaveConnectionMinimumIdleSize(1).setMasterConnectionPoolSize(16).setScanInterval(500);
    } else {
      config.useSingleServer().setAddress(address).setConnectionMinimumIdleSize(2).setConnectionPoolSize(16);
    }
    return Redisson.create(config);
  }

  /** Runs the call on a separate thread, because locks are owned by threads. */
  private static Object elsewhere(Callable<Object> call) throws Exception {
    BlockingQueue<Object> result = new ArrayBlockingQueue<>(1);
    new Thread(() -> {
      try {
        result.add(call.call());
      } catch (Exception error) {
        result.add(error.getClass().getSimpleName());
      }
    }).start();
    return result.poll(20, TimeUnit.SECONDS);
  }

  private static void locks(RedissonClient r, String p) throws Exception {
    RLock lock = r.getLock("lock");
    Transcript.attempt(p + " lock", () -> {
      lock.lock(30, TimeUnit.SECONDS);
      lock.lock(30, TimeUnit.SECONDS);
      return List.of(lock.getHoldCount(), lock.isHeldByCurrentThread(), elsewhere(() -> r.getLock("lock").tryLock(50, TimeUnit.MILLISECONDS)));
    });
    Transcript.attempt(p + " unlock by another", () -> elsewhere(() -> {
      r.getLock("lock").unlock();
      return "unlocked";
    }));
    Transcript.attempt(p + " lock is handed over", () -> {
      lock.unlock();
      BlockingQueue<Boolean> got = new ArrayBlockingQueue<>(1);
      new Thread(() -> {
        try {
          got.add(r.getLock("lock").tryLock(10, 10, TimeUnit.SECONDS));
        } catch (InterruptedException never) {
          got.add(false);
        }
      }).start();
      Thread.sleep(100);
      lock.unlock();
      return got.poll(10, TimeUnit.SECONDS);
    });
    Transcript.attempt(p + " forceUnlock", () -> lock.forceUnlock());
    AtomicInteger inside = new AtomicInteger();
    AtomicInteger most = new AtomicInteger();
    List<Thread> threads = new ArrayList<>();
    for (String kind : List.of("fair", "plain", "spin")) {
      for (int i = 0; i < 4; i++) {
        RLock each = switch (kind) {
          case "fair" -> r.getFairLock("{l}" + kind);
          case "spin" -> r.getSpinLock("{l}" + kind);
          default -> r.getLock("{l}" + kind);
        };
        Thread thread = new Thread(() -> {
          for (int n = 0; n < 10; n++) {
            each.lock();
            if (kind.equals("plain")) most.accumulateAndGet(inside.incrementAndGet(), Math::max);
            r.getBucket("{l}count:" + kind).set(String.valueOf(Integer.parseInt(String.valueOf(r.getBucket("{l}count:" + kind).get()).replace("null", "0")) + 1));
            if (kind.equals("plain")) inside.decrementAndGet();
            each.unlock();
          }
        });
        threads.add(thread);
        thread.start();
      }
    }
    for (Thread thread : threads) thread.join(60_000);
    Transcript.say(p + " at most one inside", List.of(most.get(), r.getBucket("{l}count:plain").get(), r.getBucket("{l}count:fair").get(), r.getBucket("{l}count:spin").get()));
    Transcript.attempt(p + " readWriteLock", () -> {
      var both = r.getReadWriteLock("rw");
      both.readLock().lock();
      Object read = elsewhere(() -> {
        boolean got = r.getReadWriteLock("rw").readLock().tryLock();
        r.getReadWriteLock("rw").readLock().unlock();
        return got;
      });
      Object write = elsewhere(() -> r.getReadWriteLock("rw").writeLock().tryLock());
      both.readLock().unlock();
      return List.of(read, write, both.writeLock().tryLock());
    });
    Transcript.attempt(p + " multiLock", () -> {
      RLock all = r.getMultiLock(r.getLock("m1"), r.getLock("m2"), r.getLock("m3"));
      boolean got = all.tryLock(1, 10, TimeUnit.SECONDS);
      Object other = elsewhere(() -> r.getLock("m2").tryLock());
      all.unlock();
      return List.of(got, other, r.getLock("m2").isLocked());
    });
    Transcript.attempt(p + " fencedLock", () -> {
      var fenced = r.getFencedLock("fenced");
      long first = fenced.lockAndGetToken();
      fenced.unlock();
      return fenced.lockAndGetToken() - first;
    });
    Transcript.attempt(p + " semaphore", () -> {
      var semaphore = r.getSemaphore("semaphore");
      semaphore.trySetPermits(2);
      semaphore.acquire(2);
      boolean third = semaphore.tryAcquire();
      new Thread(() -> semaphore.release()).start();
      return List.of(third, semaphore.tryAcquire(Duration.ofSeconds(5)), semaphore.availablePermits());
    });
    Transcript.attempt(p + " permits that expire", () -> {
      var semaphore = r.getPermitExpirableSemaphore("expirable");
      semaphore.trySetPermits(1);
      semaphore.acquire(200, TimeUnit.MILLISECONDS);
      return List.of(semaphore.tryAcquire() == null, semaphore.tryAcquire(5, 5, TimeUnit.SECONDS) != null);
    });
    Transcript.attempt(p + " countDownLatch", () -> {
      var latch = r.getCountDownLatch("latch");
      latch.trySetCount(2);
      new Thread(() -> {
        latch.countDown();
        latch.countDown();
      }).start();
      return latch.await(10, TimeUnit.SECONDS);
    });
  }

  private static void collections(RedissonClient r, String p) throws Exception {
    Transcript.attempt(p + " bucket", () -> {
      var bucket = r.<String>getBucket("bucket");
      bucket.set("1", Duration.ofSeconds(100));
      return List.of(bucket.get(), bucket.setIfAbsent("2"), bucket.compareAndSet("1", "3"), bucket.getAndSet("4"), bucket.getAndExpire(Duration.ofSeconds(9)), bucket.remainTimeToLive() > 0, bucket.size());
    });
    Transcript.attempt(p + " buckets", () -> {
      r.getBuckets().set(Map.of("b1", "1", "b2", "2", "b3", "3"));
      return List.of(r.getBuckets().get("b1", "b2", "b3", "b4"), r.getBuckets().trySet(Map.of("b3", "x", "b5", "y")));
    });
    Transcript.attempt(p + " map", () -> {
      var map = r.<String, String>getMap("map");
      map.putAll(Map.of("a", "1", "b", "2", "c", "3"));
      return List.of(map.put("a", "9"), map.putIfAbsent("a", "x"), map.fastPut("d", "4"), map.replace("b", "2", "5"), map.remove("c", "nope"), map.addAndGet("a", 2), new TreeMap<>(map.readAllMap()), map.size(), map.containsValue("5"), map.computeIfAbsent("e", key -> key + key));
    });
    Transcript.attempt(p + " mapCache", () -> {
      RMapCache<String, String> cache = r.getMapCache("mapCache");
      cache.setMaxSize(3);
      List<Object> seen = new ArrayList<>();
      seen.add(String.valueOf(cache.put("soon", "1", 2, TimeUnit.SECONDS)));
      for (int i = 0; i < 4; i++) {
        // Recency has millisecond resolution, so the order of two accesses within one millisecond
        // is undefined.
        for (long now = System.currentTimeMillis(); System.currentTimeMillis() == now;) Thread.onSpinWait();
        cache.put("k" + i, "v", 100, TimeUnit.SECONDS, 50, TimeUnit.SECONDS);
      }
      Thread.sleep(2100);
      seen.add(String.valueOf(cache.get("soon")));
      seen.add(cache.remainTimeToLive("k3") > 0);
      seen.add(new TreeMap<>(cache.readAllMap()).keySet());
      return seen;
    });
    Transcript.attempt(p + " fields that expire", () -> {
      var map = r.<String, String>getMapCacheNative("native");
      map.put("a", "1", Duration.ofMillis(50));
      map.put("b", "2", Duration.ofSeconds(50));
      Thread.sleep(100);
      return List.of(String.valueOf(map.get("a")), map.get("b"), map.remainTimeToLive("b") > 0);
    });
    Transcript.attempt(p + " localCachedMap", () -> {
      var options = LocalCachedMapOptions.<String, String>name("cached");
      RLocalCachedMap<String, String> one = r.getLocalCachedMap(options);
      RLocalCachedMap<String, String> two = r.getLocalCachedMap(options);
      one.put("a", "1");
      String first = two.get("a");
      one.put("a", "2");
      for (int i = 0; i < 200 && !"2".equals(two.get("a")); i++) Thread.sleep(10);
      return List.of(first, two.get("a"));
    });
    Transcript.attempt(p + " multimap", () -> {
      var map = r.<String, String>getSetMultimap("{mm}multimap");
      map.put("a", "1");
      map.put("a", "2");
      map.put("b", "1");
      return List.of(map.size(), map.getAll("a"), map.containsEntry("b", "1"), map.fastRemove("a"), map.keySet().size());
    });
    Transcript.attempt(p + " list", () -> {
      var list = r.<String>getList("list");
      list.addAll(List.of("a", "b", "c", "d"));
      list.add(1, "x");
      return List.of(list.set(0, "y"), list.remove(2), list.indexOf("d"), list.addBefore("d", "w"), list.readAll(), list.subList(1, 3).readAll(), list.contains("nope"));
    });
    Transcript.attempt(p + " set", () -> {
      var set = r.<String>getSet("{s}set");
      set.addAll(List.of("a", "b", "c"));
      r.<String>getSet("{s}other").addAll(List.of("b", "c", "d"));
      return List.of(set.add("a"), set.readIntersection("{s}other"), set.readDiff("{s}other"), set.union("{s}other"), set.move("{s}other", "a"));
    });
    Transcript.attempt(p + " setCache", () -> {
      var set = r.<String>getSetCache("setCache");
      set.add("a", 50, TimeUnit.MILLISECONDS);
      set.add("b");
      Thread.sleep(100);
      return set.readAll();
    });
    Transcript.attempt(p + " scoredSortedSet", () -> {
      var set = r.<String>getScoredSortedSet("scored");
      set.addAll(Map.of("a", 1.0, "b", 2.0, "c", 3.5));
      return List.of(set.addScoreAndGetRank("a", 2), set.rank("c"), set.getScore("c"), set.valueRange(0, -1), set.pollFirst(), set.entryRange(0, -1).toString(), set.revRank("a"));
    });
    Transcript.attempt(p + " sortedSet and lexSortedSet", () -> {
      var sorted = r.<String>getSortedSet("sorted");
      sorted.addAll(List.of("3", "1", "2"));
      var lex = r.getLexSortedSet("lex");
      lex.addAll(List.of("c", "a", "b"));
      return List.of(sorted.readAll(), sorted.first(), lex.range("a", false, "c", true), lex.countTail("b", true));
    });
    Transcript.attempt(p + " numbers", () -> {
      var adder = r.getLongAdder("adder");
      adder.add(5);
      adder.increment();
      return List.of(r.getAtomicLong("long").addAndGet(7), r.getAtomicLong("long").compareAndSet(7, 9), r.getAtomicDouble("double").addAndGet(0.25), adder.sum());
    });
    Transcript.attempt(p + " bitSet", () -> {
      var bits = r.getBitSet("bits");
      bits.set(3);
      bits.set(10, 20);
      return List.of(bits.get(3), bits.cardinality(), bits.length(), bits.size(), bits.incrementAndGetInteger(100, 5));
    });
    Transcript.attempt(p + " bloomFilter and hyperLogLog", () -> {
      var filter = r.<String>getBloomFilter("bloom");
      filter.tryInit(1000, 0.01);
      filter.add("a");
      var log = r.<String>getHyperLogLog("hll");
      log.addAll(List.of("a", "b", "c", "a"));
      return List.of(filter.contains("a"), filter.contains("b"), filter.getSize(), log.count());
    });
    Transcript.attempt(p + " geo", () -> {
      var geo = r.<String>getGeo("geo");
      geo.add(13.361389, 38.115556, "Palermo");
      geo.add(15.087269, 37.502669, "Catania");
      return List.of(geo.dist("Palermo", "Catania", org.redisson.api.geo.GeoUnit.METERS), geo.hash("Palermo"), geo.search(org.redisson.api.geo.GeoSearchArgs.from(15, 37).radius(200, org.redisson.api.geo.GeoUnit.KILOMETERS).order(org.redisson.api.geo.GeoOrder.ASC)));
    });
    Transcript.attempt(p + " timeSeries", () -> {
      var series = r.<String, String>getTimeSeries("series");
      series.add(10, "a");
      series.add(20, "b", "label");
      series.add(30, "c", Duration.ofMillis(50));
      Thread.sleep(100);
      return List.of(series.size(), series.get(20), series.range(0, 100), series.pollFirst());
    });
    Transcript.attempt(p + " keys", () -> {
      for (int i = 0; i < 50; i++) r.getBucket("many:" + i).set("v");
      List<String> found = new ArrayList<>();
      r.getKeys().getKeys(org.redisson.api.options.KeysScanOptions.defaults().pattern("many:*").chunkSize(7)).forEach(found::add);
      return List.of(found.size(), r.getKeys().deleteByPattern("many:*"), r.getKeys().countExists("map", "list", "nope"), r.getKeys().getType("map").toString());
    });
  }

  private static void queues(RedissonClient r, String p) throws Exception {
    Transcript.attempt(p + " blockingQueue", () -> {
      var queue = r.<String>getBlockingQueue("{q}queue");
      new Thread(() -> {
        try {
          Thread.sleep(100);
        } catch (InterruptedException never) {
          return;
        }
        queue.offer("job");
      }).start();
      return List.of(queue.poll(10, TimeUnit.SECONDS), String.valueOf(queue.poll(100, TimeUnit.MILLISECONDS)));
    });
    Transcript.attempt(p + " delayedQueue", () -> {
      var target = r.<String>getBlockingQueue("{q}target");
      var delayed = r.getDelayedQueue(target);
      delayed.offer("late", 300, TimeUnit.MILLISECONDS);
      delayed.offer("early", 100, TimeUnit.MILLISECONDS);
      var got = List.of(target.poll(10, TimeUnit.SECONDS), target.poll(10, TimeUnit.SECONDS));
      delayed.destroy();
      return got;
    });
    Transcript.attempt(p + " priorityQueue, ringBuffer, boundedBlockingQueue", () -> {
      var priority = r.<String>getPriorityQueue("priority");
      priority.addAll(List.of("c", "a", "b"));
      var ring = r.<String>getRingBuffer("ring");
      ring.trySetCapacity(2);
      ring.addAll(List.of("a", "b", "c"));
      var bounded = r.<String>getBoundedBlockingQueue("bounded");
      bounded.trySetCapacity(1);
      return List.of(priority.poll(), ring.readAll(), bounded.offer("a"), bounded.offer("b"));
    });
    Transcript.attempt(p + " deque", () -> {
      var deque = r.<String>getBlockingDeque("{q}deque");
      deque.addAll(List.of("a", "b", "c"));
      return List.of(deque.pollLast(1, TimeUnit.SECONDS), deque.pollLastAndOfferFirstTo("{q}deque2"), deque.pollFirst(), String.valueOf(deque.pollFirstFromAny(1, TimeUnit.SECONDS, "{q}deque2")));
    });
  }

  private static void messages(RedissonClient r, String p) throws Exception {
    Transcript.attempt(p + " topic, patternTopic, shardedTopic", () -> {
      BlockingQueue<String> heard = new ArrayBlockingQueue<>(10);
      r.getTopic("topic").addListener(String.class, (channel, message) -> heard.add(channel + " " + message));
      r.getPatternTopic("top*").addListener(String.class, (pattern, channel, message) -> heard.add(pattern + " " + channel + " " + message));
      r.getShardedTopic("sharded").addListener(String.class, (channel, message) -> heard.add(channel + " " + message));
      long receivers = r.getTopic("topic").publish("hello") + r.getShardedTopic("sharded").publish("hi");
      List<String> all = new ArrayList<>();
      for (int i = 0; i < 3; i++) all.add(String.valueOf(heard.poll(5, TimeUnit.SECONDS)));
      Collections.sort(all);
      r.getTopic("topic").removeAllListeners();
      return List.of(receivers > 0, all, r.getTopic("topic").countSubscribers());
    });
    Transcript.attempt(p + " reliableTopic", () -> {
      BlockingQueue<String> heard = new ArrayBlockingQueue<>(10);
      var topic = r.getReliableTopic("reliable");
      topic.addListener(String.class, (channel, message) -> heard.add(channel + " " + message));
      topic.publish("1");
      topic.publish("2");
      return List.of(String.valueOf(heard.poll(10, TimeUnit.SECONDS)), String.valueOf(heard.poll(10, TimeUnit.SECONDS)));
    });
    Transcript.attempt(p + " stream", () -> {
      RStream<String, String> stream = r.getStream("stream");
      stream.createGroup(StreamCreateGroupArgs.name("group").makeStream());
      StreamMessageId id = stream.add(StreamAddArgs.entries("a", "1", "b", "2"));
      stream.add(new StreamMessageId(id.getId0() + 5, 1), StreamAddArgs.entry("c", "3"));
      var read = stream.readGroup("group", "one", StreamReadGroupArgs.neverDelivered().count(10).timeout(Duration.ofMillis(100)));
      var pending = stream.getPendingInfo("group");
      var claimed = stream.autoClaim("group", "two", 0, TimeUnit.MILLISECONDS, StreamMessageId.ALL, 1);
      return List.of(new ArrayList<>(read.values()), pending.getTotal(), pending.getConsumerNames(), claimed.getMessages().values(), stream.ack("group", id), stream.listConsumers("group").size(), stream.getInfo().getLength(), stream.listGroups().get(0).getLag());
    });
    Transcript.attempt(p + " reading of a stream waits", () -> {
      var stream = r.<String, String>getStream("waits");
      new Thread(() -> {
        try {
          Thread.sleep(100);
        } catch (InterruptedException never) {
          return;
        }
        stream.add(StreamAddArgs.entry("late", "1"));
      }).start();
      return stream.read(org.redisson.api.stream.StreamReadArgs.greaterThan(StreamMessageId.NEWEST).timeout(Duration.ofSeconds(10))).values();
    });
    Transcript.attempt(p + " listeners of keys", () -> {
      BlockingQueue<String> heard = new ArrayBlockingQueue<>(10);
      var bucket = r.<String>getBucket("noticed");
      bucket.addListener((org.redisson.api.listener.SetObjectListener) name -> heard.add("set " + name));
      bucket.addListener((org.redisson.api.DeletedObjectListener) name -> heard.add("deleted " + name));
      bucket.set("1");
      String first = String.valueOf(heard.poll(5, TimeUnit.SECONDS));
      bucket.delete();
      return List.of(first, String.valueOf(heard.poll(5, TimeUnit.SECONDS)));
    });
  }

  private static void together(RedissonClient r, String p) {
    Transcript.attempt(p + " batch", () -> {
      RBatch batch = r.createBatch(BatchOptions.defaults().executionMode(BatchOptions.ExecutionMode.IN_MEMORY_ATOMIC));
      batch.getBucket("{b}1").setAsync("1");
      batch.getAtomicLong("{b}2").incrementAndGetAsync();
      batch.getMap("{b}3").fastPutAsync("a", "b");
      return batch.execute().getResponses();
    });
    Transcript.attempt(p + " large batch", () -> {
      RBatch batch = r.createBatch(BatchOptions.defaults());
      for (int i = 0; i < 1000; i++) batch.getAtomicLong("batch:" + i % 100).incrementAndGetAsync();
      return batch.execute().getResponses().stream().mapToLong(answer -> (Long) answer).sum();
    });
    Transcript.attempt(p + " transaction", () -> {
      RTransaction transaction = r.createTransaction(TransactionOptions.defaults());
      transaction.<String, String>getMap("{t}map").put("a", "1");
      transaction.<String>getBucket("{t}bucket").set("2");
      transaction.<String>getSet("{t}set").add("3");
      boolean before = r.getBucket("{t}bucket").isExists();
      transaction.commit();
      RTransaction undone = r.createTransaction(TransactionOptions.defaults());
      undone.<String>getBucket("{t}bucket").set("x");
      undone.rollback();
      return List.of(before, r.getBucket("{t}bucket").get(), r.getMap("{t}map").size(), r.getSet("{t}set").size());
    });
    Transcript.attempt(p + " rateLimiter", () -> {
      RRateLimiter limiter = r.getRateLimiter("limiter");
      limiter.trySetRate(RateType.OVERALL, 3, Duration.ofSeconds(100));
      return List.of(limiter.tryAcquire(2), limiter.tryAcquire(1), limiter.tryAcquire(), limiter.availablePermits());
    });
    Transcript.attempt(p + " script and function", () -> {
      String sha = r.getScript().scriptLoad("return {KEYS[1], ARGV[1]}");
      r.getFunction().loadAndReplace("lib", "redis.register_function('twice', function(keys, args) return args[1] * 2 end)");
      return List.of(sha, r.getScript().evalSha(RScript.Mode.READ_ONLY, sha, RScript.ReturnType.LIST, List.of("k"), "a"), (Object) r.getFunction().call("k", org.redisson.api.FunctionMode.WRITE, "twice", org.redisson.api.FunctionResult.LONG, List.of("k"), 21));
    });
    Transcript.attempt(p + " idGenerator", () -> {
      var ids = r.getIdGenerator("ids");
      ids.tryInit(5, 10);
      return List.of(ids.nextId(), ids.nextId());
    });
  }

  private static void all(boolean isCluster) throws Exception {
    for (Protocol protocol : Protocol.values()) {
      RedissonClient r = client(isCluster, protocol);
      // Key listeners rely on keyspace notifications.
      if (isCluster) {
        r.getRedisNodes(RedisNodes.CLUSTER).getMasters().forEach(node -> node.setConfig("notify-keyspace-events", "KEA"));
      } else {
        r.getRedisNodes(RedisNodes.SINGLE).getInstance().setConfig("notify-keyspace-events", "KEA");
      }
      String p = protocol.name();
      r.getKeys().flushall();
      locks(r, p);
      collections(r, p);
      queues(r, p);
      messages(r, p);
      together(r, p);
      r.shutdown(0, 2, TimeUnit.SECONDS);
    }
  }

  private static void sentinel(String hosts, String port) throws Exception {
    Config config = new Config();
    var servers = config.useSentinelServers().setMasterName("mymaster");
    for (String host : hosts.split(",")) {
      servers.addSentinelAddress("redis://" + host + ":" + port);
    }
    int timeout = Integer.parseInt(System.getenv("CLIENT_TIMEOUT_MS"));
    if (timeout > 0) {
      servers.setTimeout(timeout).setConnectTimeout(timeout).setRetryAttempts(0);
    }
    Writer.start("Redisson", () -> Redisson.create(config).<String>getSet("Redisson", StringCodec.INSTANCE)::add);
    System.in.readAllBytes();
    System.exit(0);
  }

  public static void main(String[] arguments) throws Exception {
    if (arguments[0].equals("sentinel")) {
      sentinel(arguments[1], arguments[2]);
    }
    address = "redis://" + arguments[1] + ":" + arguments[2];
    all(arguments[0].equals("cluster"));
    System.out.println("{\"step\": \"done\"}");
    System.exit(0);
  }
}
