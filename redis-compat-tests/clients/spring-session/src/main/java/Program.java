import io.lettuce.core.RedisClient;
import io.lettuce.core.RedisURI;
import io.lettuce.core.api.sync.RedisCommands;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Queue;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.Executor;
import java.util.concurrent.Executors;
import java.util.concurrent.Semaphore;
import java.util.function.BooleanSupplier;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.context.event.EventListener;
import org.springframework.data.redis.connection.RedisClusterConfiguration;
import org.springframework.data.redis.connection.lettuce.LettuceConnectionFactory;
import org.springframework.data.redis.listener.ChannelTopic;
import org.springframework.data.redis.listener.RedisMessageListenerContainer;
import org.springframework.session.FindByIndexNameSessionRepository;
import org.springframework.session.data.redis.RedisIndexedSessionRepository;
import org.springframework.session.data.redis.config.annotation.web.http.EnableRedisIndexedHttpSession;
import org.springframework.session.events.SessionExpiredEvent;

/**
 * Lets sessions of Spring Session expire in a cluster, without and with
 * `cluster-broadcast-keyspace-events`. The arguments end with the ports of all nodes.
 */
public final class Program {
  private static final int SESSIONS = 200;
  private static final String INDEX = FindByIndexNameSessionRepository.PRINCIPAL_NAME_INDEX_NAME;
  private static final List<RedisCommands<String, String>> nodes = new ArrayList<>();
  private static final Queue<String> expired = new ConcurrentLinkedQueue<>();
  private static final Semaphore markers = new Semaphore(0);
  private static String address;

  @Configuration
  @EnableRedisIndexedHttpSession
  public static class Application {
    @Bean
    public LettuceConnectionFactory connectionFactory() {
      return new LettuceConnectionFactory(new RedisClusterConfiguration(List.of(address)));
    }

    /** Handles the messages in order, so that a marker follows the events before it. */
    @Bean
    public Executor springSessionRedisTaskExecutor() {
      return Executors.newSingleThreadExecutor();
    }

    @EventListener
    public void onExpired(SessionExpiredEvent event) {
      expired.add(event.getSessionId());
    }
  }

  private record Outcome(int events, int missed, long indexed) {}

  private static Outcome expire(RedisIndexedSessionRepository repository, boolean broadcast)
      throws Exception {
    String setting = broadcast ? "yes" : "no";
    String user = "user-" + setting;
    for (var node : nodes) {
      node.configSet("cluster-broadcast-keyspace-events", setting);
      node.configResetstat();
    }
    List<String> ids = new ArrayList<>();
    for (int i = 0; i < SESSIONS; i++) {
      var session = repository.createSession();
      session.setAttribute(INDEX, user);
      session.setMaxInactiveInterval(Duration.ofSeconds(1));
      repository.save(session);
      ids.add(session.getId());
    }
    // Each session has one key that expires with it. Its data stays five minutes longer.
    await("the sessions expire", () -> expiredKeys() >= SESSIONS);
    if (broadcast) {
      await("every session has an event", () -> expired.containsAll(ids));
    }
    nodes.forEach(node -> node.publish("marker", ""));
    await("the markers arrive", () -> markers.tryAcquire(nodes.size()));
    int missed = (int) ids.stream().filter(id -> !expired.contains(id)).count();
    String index = "spring:session:index:" + INDEX + ":" + user;
    long indexed = repository.getSessionRedisOperations().opsForSet().size(index);
    return new Outcome((int) expired.stream().filter(ids::contains).count(), missed, indexed);
  }

  private static int expiredKeys() {
    return nodes.stream().flatMap(node -> node.info("stats").lines())
        .filter(line -> line.startsWith("expired_keys:"))
        .mapToInt(line -> Integer.parseInt(line.split(":")[1])).sum();
  }

  private static void await(String what, BooleanSupplier condition) throws Exception {
    long deadline = System.nanoTime() + Duration.ofSeconds(60).toNanos();
    while (!condition.getAsBoolean()) {
      require(System.nanoTime() < deadline,
          "timed out waiting until " + what + "; events: " + expired.size());
      Thread.sleep(50);
    }
  }

  private static void require(boolean condition, String problem) {
    if (!condition) {
      throw new AssertionError(problem);
    }
  }

  public static void main(String[] arguments) throws Exception {
    // The threads of the libraries would keep the process alive after a failure.
    Thread.currentThread().setUncaughtExceptionHandler((thread, error) -> {
      error.printStackTrace();
      System.exit(1);
    });
    address = arguments[1] + ":" + arguments[2];
    RedisClient client = RedisClient.create();
    for (String port : List.of(arguments).subList(2, arguments.length)) {
      nodes.add(client.connect(RedisURI.create(arguments[1], Integer.parseInt(port))).sync());
    }
    var context = new AnnotationConfigApplicationContext(Application.class);
    context.getBean(RedisMessageListenerContainer.class)
        .addMessageListener((message, pattern) -> markers.release(), new ChannelTopic("marker"));
    var repository = context.getBean(RedisIndexedSessionRepository.class);

    // Spring Session subscribes on one node, which has a third of the sessions.
    Outcome without = expire(repository, false);
    require(without.events > 0 && Math.min(without.missed, without.indexed) > SESSIONS / 2,
        "without the setting: " + without);
    Outcome with = expire(repository, true);
    require(with.equals(new Outcome(SESSIONS, 0, 0)), "with the setting: " + with);
    System.out.printf("all %d sessions cleaned up, and %d without the setting%n",
        with.events, without.events);
    System.out.println("{\"step\": \"done\"}");
    System.exit(0);
  }
}
