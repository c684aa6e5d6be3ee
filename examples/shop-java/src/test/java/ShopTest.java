import static org.junit.jupiter.api.Assertions.assertTrue;

import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpRequest.BodyPublishers;
import java.net.http.HttpResponse.BodyHandlers;
import org.junit.jupiter.api.Test;

class ShopTest {
    String ask(String path, String body) throws Exception {
        var to = HttpRequest.newBuilder(URI.create(System.getenv("SEATRIAL_CONTROL") + path));
        return HttpClient.newHttpClient().send(to.POST(BodyPublishers.ofString(body)).build(), BodyHandlers.ofString()).body();
    }

    @Test void noOrderIsLost() throws Exception {
        new Thread(() -> Shop.run(System.getenv("BOOTSTRAP_SERVERS"))).start();
        ask("/records", "{\"topic\": \"orders\", \"count\": 500, \"rate\": 100, \"keys\": 10}");
        Thread.sleep(2000);
        ask("/faults", "{\"fault\": \"kill\", \"target\": \"leader:orders/0\", \"duration_s\": 2}");
        var verdict = ask("/verdict", "{\"input\": \"orders\", \"output\": \"shipped\", \"group\": \"shop\"}");
        assertTrue(verdict.contains("\"VALID\""), verdict);
    }
}
