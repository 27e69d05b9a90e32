import static java.nio.charset.StandardCharsets.UTF_8;

import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.ClientBuilder;
import io.etcd.jetcd.KV;
import io.etcd.jetcd.KeyValue;
import io.etcd.jetcd.Watch;
import io.etcd.jetcd.kv.TxnResponse;
import io.etcd.jetcd.lease.LeaseKeepAliveResponse;
import io.etcd.jetcd.op.Cmp;
import io.etcd.jetcd.op.CmpTarget;
import io.etcd.jetcd.op.Op;
import io.etcd.jetcd.options.GetOption;
import io.etcd.jetcd.options.PutOption;
import io.etcd.jetcd.options.WatchOption;
import io.etcd.jetcd.support.CloseableClient;
import io.grpc.stub.StreamObserver;
import java.io.File;
import java.util.List;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import javax.net.ssl.SSLException;

/**
 * Exercises jetcd with its default balancing, retries and watch resumption. The workload sends
 * every write once, so any duplicate comes from the library.
 */
public final class Workload {
    private static final String PREFIX = "/workload/data/";
    private static final long TIMEOUT_MS = 2000;
    private static final long PAUSE_MS = 200;
    private static final long ERROR_PAUSE_MS = 500;
    private static final long LEASE_TTL_SECONDS = 3;
    private static final long CHECK_TTL_SECONDS = 60;
    private static final int CHECK_WRITES_AFTER_CLOSE = 6;

    private final Client client;
    private final KV kv;
    private final AtomicInteger rounds = new AtomicInteger();
    private final AtomicInteger events = new AtomicInteger();
    private final AtomicInteger leases = new AtomicInteger();

    private interface Step {
        void run(int round) throws Exception;
    }

    private Workload(Client client) {
        this.client = client;
        this.kv = client.getKVClient();
    }

    public static void main(String[] args) throws Exception {
        double seconds = 6;
        if (args.length == 2 && args[0].equals("--duration")) {
            seconds = Double.parseDouble(args[1]);
        } else if (args.length == 2 && args[0].equals("--check")) {
            try {
                new Workload(connect()).check(bytes(args[1]));
            } catch (Exception error) {
                fail(error.toString());
            }
            System.exit(0);
        } else if (args.length > 0) {
            fail("Usage: jetcd-workload [--duration SECONDS | --check KEY]");
        }
        Workload workload = new Workload(connect());
        repeat(workload::write);
        repeat(round -> workload.watch());
        repeat(round -> workload.register());
        Thread.sleep((long) (seconds * 1000));
        System.out.printf("%s rounds, %s events, %s leases%n", workload.rounds, workload.events, workload.leases);
        System.exit(0);
    }

    private static Client connect() throws SSLException {
        if (variable("ETCD_ENDPOINTS").isEmpty()) {
            fail("Set ETCD_ENDPOINTS to comma-separated client URLs");
        }
        ClientBuilder builder = Client.builder().endpoints(variable("ETCD_ENDPOINTS").split(","));
        if (!variable("ETCD_USERNAME").isEmpty()) {
            builder.user(bytes(variable("ETCD_USERNAME"))).password(bytes(variable("ETCD_PASSWORD")));
        }
        if (!variable("ETCD_CACERT").isEmpty()) {
            builder.sslContext(tls -> {
                tls.trustManager(new File(variable("ETCD_CACERT")));
                if (!variable("ETCD_CERT").isEmpty()) {
                    tls.keyManager(new File(variable("ETCD_CERT")), new File(variable("ETCD_KEY")));
                }
            });
        }
        return builder.build();
    }

    private void write(int round) throws Exception {
        String value = Integer.toString(round);
        await(kv.put(bytes(PREFIX + "latest"), bytes(value)));
        append(value);
        swap(value);
        rounds.incrementAndGet();
    }

    /** Appends to a list with a compare-and-swap. If retried, it commits but reports a conflict. */
    private void append(String value) throws Exception {
        ByteSequence key = bytes(PREFIX + "list");
        List<KeyValue> current = await(kv.get(key)).getKvs();
        long revision = current.isEmpty() ? 0 : current.get(0).getModRevision();
        String list = current.isEmpty() ? "" : current.get(0).getValue().toString(UTF_8);
        ByteSequence appended = bytes(list + " " + value);
        TxnResponse response = await(kv.txn()
            .If(new Cmp(key, Cmp.Op.EQUAL, CmpTarget.modRevision(revision)))
            .Then(Op.put(key, appended, PutOption.DEFAULT))
            .commit());
        if (!response.isSucceeded() && holds(await(kv.get(key)).getKvs(), appended)) {
            System.err.println("Aborted read: append " + value + " reported a conflict, but is in the list");
        }
    }

    /** Reads and overwrites a register in one transaction. If retried, it commits twice. */
    private void swap(String value) throws Exception {
        ByteSequence key = bytes(PREFIX + "register");
        TxnResponse response = await(kv.txn()
            .Then(Op.get(key, GetOption.DEFAULT), Op.put(key, bytes(value), PutOption.DEFAULT))
            .commit());
        if (holds(response.getGetResponses().get(0).getKvs(), bytes(value))) {
            System.err.println("Duplicate write: swap " + value + " read the value that it had yet to write");
        }
    }

    /** Lists the prefix and follows it until the library gives up, as it does after a compaction. */
    private void watch() throws Exception {
        GetOption everything = GetOption.builder().isPrefix(true).build();
        long revision = await(kv.get(bytes(PREFIX), everything)).getHeader().getRevision();
        WatchOption option = WatchOption.builder()
            .isPrefix(true)
            .withRevision(revision + 1)
            .withRequireLeader(true)
            .build();
        CountDownLatch closed = new CountDownLatch(1);
        Watch.Listener listener = Watch.listener(
            response -> events.addAndGet(response.getEvents().size()), System.err::println, closed::countDown);
        Watch.Watcher watcher = client.getWatchClient().watch(bytes(PREFIX), option, listener);
        closed.await();
        watcher.close();
    }

    /** Holds a key under a new lease until the library reports an error or the lease's end. */
    private void register() throws Exception {
        long lease = await(client.getLeaseClient().grant(LEASE_TTL_SECONDS)).getID();
        await(kv.put(bytes("/workload/member"), bytes("up"), PutOption.builder().withLeaseId(lease).build()));
        leases.incrementAndGet();
        CountDownLatch lost = new CountDownLatch(1);
        CloseableClient keepAlive = client.getLeaseClient().keepAlive(lease, new StreamObserver<>() {
            @Override
            public void onNext(LeaseKeepAliveResponse response) {}

            @Override
            public void onError(Throwable error) {
                System.err.println(error);
                lost.countDown();
            }

            @Override
            public void onCompleted() {
                lost.countDown();
            }
        });
        lost.await();
        keepAlive.close();
    }

    /** Runs the steps that README.md lists under "Checks". */
    private void check(ByteSequence key) throws Exception {
        long revision = kv.put(key, bytes("created")).get().getHeader().getRevision();
        BlockingQueue<String> received = new LinkedBlockingQueue<>();
        Watch.Listener listener = Watch.listener(
            response -> response.getEvents().forEach(event ->
                received.add(event.getEventType() + " " + event.getKeyValue().getValue().toString(UTF_8))),
            error -> received.add(error.toString()),
            () -> received.add("completed"));
        Watch.Watcher watcher =
            client.getWatchClient().watch(key, WatchOption.builder().withRevision(revision).build(), listener);
        long lease = client.getLeaseClient().grant(CHECK_TTL_SECONDS).get().getID();
        TxnResponse response = kv.txn()
            .If(new Cmp(key, Cmp.Op.EQUAL, CmpTarget.value(bytes("created"))))
            .Then(Op.put(key, bytes("leased"), PutOption.builder().withLeaseId(lease).build()))
            .commit()
            .get();
        if (!response.isSucceeded()) {
            fail("The transaction's comparison failed");
        }
        if (client.getLeaseClient().keepAliveOnce(lease).get().getTTL() != CHECK_TTL_SECONDS) {
            fail("The keep-alive returned the wrong TTL");
        }
        client.getLeaseClient().revoke(lease).get();
        for (String expected : List.of("PUT created", "PUT leased", "DELETE ")) {
            String event = received.take();
            if (!event.equals(expected)) {
                fail("The watch returned " + event + " instead of " + expected);
            }
        }
        // The server may end the closed watcher's stream, which must not reach the listener. The
        // writes give it time to do so on each connection.
        watcher.close();
        for (int round = 0; round < CHECK_WRITES_AFTER_CLOSE; round++) {
            kv.delete(key).get();
        }
        if (!List.copyOf(received).equals(List.of("completed"))) {
            fail("The closed watcher reported " + received);
        }
    }

    private static void repeat(Step step) {
        new Thread(() -> {
            for (int round = 1; ; round++) {
                try {
                    step.run(round);
                } catch (Exception error) {
                    System.err.println(error);
                    pause(ERROR_PAUSE_MS);
                }
                pause(PAUSE_MS);
            }
        }).start();
    }

    private static void pause(long milliseconds) {
        try {
            Thread.sleep(milliseconds);
        } catch (InterruptedException error) {
            throw new IllegalStateException(error);
        }
    }

    private static <T> T await(CompletableFuture<T> response) throws Exception {
        return response.get(TIMEOUT_MS, TimeUnit.MILLISECONDS);
    }

    private static boolean holds(List<KeyValue> found, ByteSequence value) {
        return !found.isEmpty() && found.get(0).getValue().equals(value);
    }

    private static ByteSequence bytes(String text) {
        return ByteSequence.from(text, UTF_8);
    }

    private static String variable(String name) {
        return System.getenv().getOrDefault(name, "");
    }

    private static void fail(String message) {
        System.err.println(message);
        System.exit(2);
    }
}
