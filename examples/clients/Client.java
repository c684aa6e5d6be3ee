// A client program for the built-in server's key-value API. It needs Gson.
//   seatrial run --workload kv --client 'exec:java -cp /usr/share/java/gson.jar Client.java {http_address}'
import com.google.gson.*;
import java.net.URI;
import java.net.http.*;
import java.util.*;

public class Client {
    static final HttpClient HTTP = HttpClient.newBuilder().version(HttpClient.Version.HTTP_1_1).build();
    static final Gson JSON = new Gson();

    static Map<String, Object> handle(String address, JsonObject request) {
        String type = request.get("type").getAsString();
        if (type.equals("init")) return Map.of("type", "init_ok");
        if (!type.equals("read") && !type.equals("write")) return Map.of("type", "error", "code", 10); // not supported
        var call = HttpRequest.newBuilder(URI.create("http://" + address + "/api/v1/kv/" + request.get("key").getAsString()));
        if (type.equals("write")) call.PUT(HttpRequest.BodyPublishers.ofString(request.get("value").getAsString()));
        try {
            var response = HTTP.send(call.build(), HttpResponse.BodyHandlers.ofString());
            if (response.statusCode() == 404) return Map.of("type", "error", "code", 20); // no such key
            if (response.statusCode() != 200) throw new IllegalStateException("HTTP " + response.statusCode());
            return Map.of("type", type + "_ok", "value", response.body());
        } catch (Exception error) {
            return Map.of("type", "error", "code", 13, "text", error.toString()); // the outcome is unknown
        }
    }

    public static void main(String[] arguments) {
        for (var lines = new Scanner(System.in); lines.hasNextLine(); ) {
            var message = JSON.fromJson(lines.nextLine(), JsonObject.class);
            new Thread(() -> {
                var request = message.getAsJsonObject("body");
                var reply = new HashMap<>(handle(arguments[0], request));
                reply.put("in_reply_to", request.get("msg_id"));
                System.out.println(JSON.toJson(Map.of("src", message.get("dest"), "dest", message.get("src"), "body", reply)));
            }).start();
        }
    }
}
