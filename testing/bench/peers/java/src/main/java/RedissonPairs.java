import java.time.Duration;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.Lock;
import java.util.stream.IntStream;
import org.redisson.Redisson;
import org.redisson.api.RLock;
import org.redisson.api.RPermitExpirableSemaphore;
import org.redisson.api.RedissonClient;
import org.redisson.config.Config;

/**
 * Measures Redisson's locks for {@code redsync-bench kinds}. The argument is the server's URL.
 *
 * <p>It prints one line when it is connected. Then each line of input, {@code KIND TASKS NAMES WORK_MILLIS
 * ROUND_MILLIS}, starts a round, and it answers with the pairs per second.
 */
final class RedissonPairs {
    private final RedissonClient redisson;

    private RedissonPairs(RedissonClient redisson) {
        this.redisson = redisson;
    }

    static void main(String[] arguments) throws InterruptedException, ExecutionException {
        var config = new Config();
        config.useSingleServer().setAddress(arguments[0]);
        var pairs = new RedissonPairs(Redisson.create(config));

        try (var threads = Executors.newCachedThreadPool()) {
            IO.println("connected");
            for (var line = IO.readln(); line != null; line = IO.readln()) {
                IO.println(pairs.measure(Round.parse(line), threads));
            }
        } finally {
            pairs.redisson.shutdown();
        }
    }

    /** Returns the pairs per second. The time includes that of the calls which are waiting at the end. */
    private double measure(Round round, ExecutorService threads) throws InterruptedException, ExecutionException {
        List<Pair> pairs = IntStream.range(0, round.tasks())
                .mapToObj(task -> pairOf(round.kind(), "redisson:" + round.kind() + ":" + task % round.names()))
                .toList();

        long began = System.nanoTime();
        long end = began + round.length().toNanos();
        List<Callable<Integer>> tasks = pairs.stream()
                .<Callable<Integer>>map(pair -> () -> repeat(pair, round.work(), end))
                .toList();
        int count = 0;
        for (Future<Integer> task : threads.invokeAll(tasks)) {
            count += task.get();
        }
        return count * 1e9 / (System.nanoTime() - began);
    }

    private static int repeat(Pair pair, Duration work, long end) throws InterruptedException {
        int count = 0;
        while (System.nanoTime() - end < 0) {
            pair.run(work);
            count++;
        }
        return count;
    }

    private Pair pairOf(String kind, String name) {
        return switch (kind) {
            case "mutex" -> locking(redisson.getLock(name));
            case "fenced" -> locking(redisson.getFencedLock(name));
            case "reader" -> locking(redisson.getReadWriteLock(name).readLock());
            case "ten-names" -> locking(redisson.getMultiLock(IntStream.range(0, 10)
                    .mapToObj(number -> redisson.getLock(name + ":" + number))
                    .toArray(RLock[]::new)));
            case "semaphore-3" -> acquiring(name, 3);
            case "semaphore-100" -> acquiring(name, 100);
            default -> throw new IllegalArgumentException("unknown kind: " + kind);
        };
    }

    private static Pair locking(Lock lock) {
        return work -> {
            lock.lock();
            try {
                sleep(work);
            } finally {
                lock.unlock();
            }
        };
    }

    /** Uses the semaphore whose permits expire, because redsync's do. */
    private Pair acquiring(String name, int slots) {
        RPermitExpirableSemaphore semaphore = redisson.getPermitExpirableSemaphore(name);
        semaphore.trySetPermits(slots);
        return work -> {
            String permit = semaphore.acquire(30, TimeUnit.SECONDS);
            try {
                sleep(work);
            } finally {
                semaphore.release(permit);
            }
        };
    }

    private static void sleep(Duration work) throws InterruptedException {
        // A sleep of zero would yield the processor.
        if (work.isPositive()) {
            Thread.sleep(work);
        }
    }

    /** Locks, works and unlocks. */
    @FunctionalInterface
    private interface Pair {
        void run(Duration work) throws InterruptedException;
    }

    private record Round(String kind, int tasks, int names, Duration work, Duration length) {
        static Round parse(String line) {
            String[] words = line.split(" ");
            return new Round(
                    words[0],
                    Integer.parseInt(words[1]),
                    Integer.parseInt(words[2]),
                    Duration.ofMillis(Long.parseLong(words[3])),
                    Duration.ofMillis(Long.parseLong(words[4])));
        }
    }
}
