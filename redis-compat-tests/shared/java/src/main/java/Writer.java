import java.util.concurrent.Callable;
import java.util.concurrent.locks.LockSupport;
import java.util.function.Consumer;

/** The writer of the mode `sentinel`. See sentinel.py. */
final class Writer {
  private Writer() {}

  /** Starts a thread that calls `connect` until it succeeds, and then passes numbers to its result. */
  static void start(String key, Callable<Consumer<String>> connect) {
    Thread thread = new Thread(() -> {
      Consumer<String> add = null;
      for (int number = 0; ; number++) {
        try {
          if (add == null) {
            add = connect.call();
          }
          add.accept(String.valueOf(number));
          System.out.println("+" + key + " " + number);
        } catch (Exception error) {
          System.out.println("-" + key + ": " + Transcript.quote(error.toString()));
        }
        LockSupport.parkNanos(20_000_000);
      }
    });
    thread.setDaemon(true);
    thread.start();
  }
}
