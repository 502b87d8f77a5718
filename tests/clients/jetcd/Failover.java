import static java.nio.charset.StandardCharsets.UTF_8;

import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.Watch;
import io.etcd.jetcd.lease.LeaseKeepAliveResponse;
import io.etcd.jetcd.options.GetOption;
import io.etcd.jetcd.options.PutOption;
import io.etcd.jetcd.options.WatchOption;
import io.etcd.jetcd.support.Observers;
import java.io.File;
import java.util.ArrayList;
import java.util.List;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicLong;
import java.util.function.BooleanSupplier;
import java.util.function.IntFunction;

/** Starts three members of the server in its argument, loads them with leases and watches, and kills the leader. */
public class Failover {
    static final int LEASES = Integer.parseInt(System.getenv().getOrDefault("LEASES", "50000"));
    static final int WATCHES = Integer.parseInt(System.getenv().getOrDefault("WATCHES", "20000"));
    static final int TTL_SECONDS = 10;
    static final int IN_FLIGHT = 64;
    static final List<Process> members = new ArrayList<>();
    static int passed;
    static int failed;

    public static void main(String[] arguments) throws Exception {
        Runtime.getRuntime().addShutdownHook(new Thread(() -> members.forEach(Process::destroyForcibly)));
        try {
            for (int member = 0; member < 3; member++) {
                members.add(start(arguments[0], member));
            }
            // The default transport cannot read the responses to this many renewals in time (docs/store/standalone.md).
            run(Client.builder().useVertx().endpoints(url(0, 2379), url(1, 2379), url(2, 2379)).loadBalancerPolicy("round_robin").build());
        } catch (Exception error) {
            error.printStackTrace();
            check("completes", false);
        }
        System.out.println("passed: " + passed);
        System.exit(failed == 0 ? 0 : 1);
    }

    static void run(Client client) throws Exception {
        long revision = client.getKVClient().put(bytes("start"), bytes("")).get(30, TimeUnit.SECONDS).getHeader().getRevision();
        Set<Integer> created = ConcurrentHashMap.newKeySet();
        Set<Integer> notified = ConcurrentHashMap.newKeySet();
        WatchOption options = WatchOption.builder().withRevision(revision + 1).withCreateNotify(true).build();
        for (int number = 0; number < WATCHES; number++) {
            int watch = number;
            client.getWatchClient().watch(bytes("watched/" + watch), options,
                    Watch.listener(response -> (response.getEvents().isEmpty() ? created : notified).add(watch)));
        }
        check("every watch is created", until(() -> created.size() == WATCHES));

        AtomicLong renewals = new AtomicLong();
        inParallel(LEASES, number -> client.getLeaseClient().grant(TTL_SECONDS).thenCompose(lease -> {
            client.getLeaseClient().keepAlive(lease.getID(), Observers.<LeaseKeepAliveResponse>observer(response -> renewals.incrementAndGet()));
            return client.getKVClient().put(bytes("held/" + number), bytes(""), PutOption.builder().withLeaseId(lease.getID()).build());
        }));
        hold(client, "no lease is lost before the failover", renewals);
        members.get(leader(client)).destroyForcibly().waitFor();
        hold(client, "no lease is lost in the failover", renewals);

        inParallel(WATCHES, number -> client.getKVClient().put(bytes("watched/" + number), bytes("")));
        check("every watch gets its event", until(() -> notified.size() == WATCHES));
        System.out.println(notified.size() + " watches got their event");
    }

    /** Lets three TTLs pass, after which a lease that was not renewed is gone. */
    static void hold(Client client, String name, AtomicLong renewals) throws Exception {
        long before = renewals.get();
        TimeUnit.SECONDS.sleep(3 * TTL_SECONDS);
        GetOption count = GetOption.builder().isPrefix(true).withCountOnly(true).build();
        long held = client.getKVClient().get(bytes("held/"), count).get(30, TimeUnit.SECONDS).getCount();
        System.out.println(held + " leases are held, with " + (renewals.get() - before) / (3 * TTL_SECONDS) + " renewals per second");
        check(name, held == LEASES);
    }

    static int leader(Client client) throws Exception {
        for (int member = 0; member < 3; member++) {
            var status = client.getMaintenanceClient().statusMember(url(member, 2379)).get(30, TimeUnit.SECONDS);
            if (status.getLeader() == status.getHeader().getMemberId()) {
                return member;
            }
        }
        throw new IllegalStateException("no member leads");
    }

    static void inParallel(int count, IntFunction<CompletableFuture<?>> request) throws Exception {
        Semaphore permits = new Semaphore(IN_FLIGHT);
        List<CompletableFuture<?>> requests = new ArrayList<>();
        for (int number = 0; number < count; number++) {
            permits.acquire();
            requests.add(request.apply(number).whenComplete((response, error) -> permits.release()));
        }
        CompletableFuture.allOf(requests.toArray(CompletableFuture[]::new)).get(60, TimeUnit.SECONDS);
    }

    static boolean until(BooleanSupplier condition) throws InterruptedException {
        long deadline = System.nanoTime() + TimeUnit.SECONDS.toNanos(120);
        while (!condition.getAsBoolean() && System.nanoTime() < deadline) {
            TimeUnit.MILLISECONDS.sleep(100);
        }
        return condition.getAsBoolean();
    }

    static void check(String name, boolean holds) {
        if (holds) {
            passed++;
        } else {
            failed++;
            System.out.println("failed: " + name);
        }
    }

    static Process start(String server, int member) throws Exception {
        String cluster = "m0=" + url(0, 2380) + ",m1=" + url(1, 2380) + ",m2=" + url(2, 2380);
        return new ProcessBuilder(server, "--name=m" + member, "--initial-cluster=" + cluster,
                "--listen-client-urls=" + url(member, 2379), "--advertise-client-urls=" + url(member, 2379),
                "--listen-peer-urls=" + url(member, 2380), "--initial-advertise-peer-urls=" + url(member, 2380))
                .redirectErrorStream(true).redirectOutput(new File("m" + member + ".log")).start();
    }

    static String url(int member, int port) {
        return "http://127.0.0." + (member + 1) + ":" + port;
    }

    static ByteSequence bytes(String text) {
        return ByteSequence.from(text, UTF_8);
    }
}
