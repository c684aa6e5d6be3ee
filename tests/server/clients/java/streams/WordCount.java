import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.TreeMap;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.errors.StreamsUncaughtExceptionHandler.StreamThreadExceptionResponse;
import org.apache.kafka.streams.kstream.Produced;

/**
 * Two instances of a word count on Kafka Streams with `exactly_once_v2`, fed slowly; then another one that has nothing
 * but their changelog, which is compacted all the time.
 *
 * <p>Arguments: bootstrap servers, directory for state, records, milliseconds from one record to the next. Without a
 * cache each word has one update: its counts are 1, 2, 3 and so on, each once. Prints "ready" before the first record,
 * and then twice how many updates there were, or the first that is not the next one of its word.
 */
public final class WordCount {
    private static final int PARTITIONS = 3;
    private static final int WORDS = 20;

    public static void main(String[] arguments) throws Exception {
        String bootstrap = arguments[0];
        int records = Integer.parseInt(arguments[2]);
        try (Admin admin = Admin.create(settings(bootstrap))) {
            short replicas = 3;
            NewTopic text = new NewTopic("text", PARTITIONS, replicas);
            admin.createTopics(List.of(text, new NewTopic("counts", PARTITIONS, replicas))).all().get();
        }
        List<KafkaStreams> instances = new ArrayList<>();
        for (int instance = 0; instance < 2; instance++) {
            instances.add(streams(bootstrap, arguments[1] + "/" + instance));
            instances.get(instance).start();
        }
        System.out.println("ready");
        Thread feeder = new Thread(() -> feed(bootstrap, records, Long.parseLong(arguments[3])));
        feeder.start();
        try (KafkaConsumer<String, String> updates = reader(bootstrap)) {
            Map<String, Integer> counts = new TreeMap<>();
            System.out.println(read(updates, counts, records));
            instances.forEach(KafkaStreams::close);
            streams(bootstrap, arguments[1] + "/restored").start();
            feed(bootstrap, WORDS * PARTITIONS, 1);
            System.out.println(read(updates, counts, WORDS * PARTITIONS));
        }
        System.exit(0);
    }

    private static Properties settings(String bootstrap) {
        Properties settings = new Properties();
        settings.put("bootstrap.servers", bootstrap);
        return settings;
    }

    private static KafkaStreams streams(String bootstrap, String directory) {
        Properties settings = settings(bootstrap);
        settings.put("application.id", "word-count");
        settings.put("processing.guarantee", "exactly_once_v2");
        settings.put("replication.factor", "3");
        settings.put("commit.interval.ms", "200");
        settings.put("topic.segment.ms", "500");  // of the changelog
        settings.put("topic.min.cleanable.dirty.ratio", "0.1");
        settings.put("statestore.cache.max.bytes", "0");
        settings.put("state.dir", directory);
        settings.put("consumer.session.timeout.ms", "6000");
        settings.put("default.key.serde", Serdes.String().getClass().getName());
        settings.put("default.value.serde", Serdes.String().getClass().getName());
        StreamsBuilder builder = new StreamsBuilder();
        builder.<String, String>stream("text")
                .groupBy((key, word) -> word)
                .count()
                .toStream()
                .mapValues(String::valueOf)
                .to("counts", Produced.with(Serdes.String(), Serdes.String()));
        KafkaStreams streams = new KafkaStreams(builder.build(), settings);
        streams.setUncaughtExceptionHandler(error -> StreamThreadExceptionResponse.REPLACE_THREAD);
        return streams;
    }

    private static void feed(String bootstrap, int records, long pauseMs) {
        try (KafkaProducer<String, String> producer =
                new KafkaProducer<>(settings(bootstrap), new StringSerializer(), new StringSerializer())) {
            for (int record = 0; record < records; record++) {
                producer.send(new ProducerRecord<>("text", record % PARTITIONS, null, "word" + record % WORDS));
                Thread.sleep(pauseMs);
            }
        } catch (InterruptedException interrupted) {
            Thread.currentThread().interrupt();
        }
    }

    private static KafkaConsumer<String, String> reader(String bootstrap) {
        Properties settings = settings(bootstrap);
        settings.put("group.id", "reader");
        settings.put("auto.offset.reset", "earliest");
        settings.put("isolation.level", "read_committed");
        KafkaConsumer<String, String> consumer =
                new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer());
        consumer.subscribe(List.of("counts"));
        return consumer;
    }

    private static String read(KafkaConsumer<String, String> consumer, Map<String, Integer> counts, int records) {
        int updates = 0;
        int more = 10;  // polls, in which nothing may come behind the last update
        while (updates < records || more-- > 0) {
            for (ConsumerRecord<String, String> update : consumer.poll(Duration.ofMillis(200))) {
                int wanted = counts.merge(update.key(), 1, Integer::sum);
                if (!update.value().equals(String.valueOf(wanted))) {
                    return update.key() + " went to " + update.value() + " in the place of " + wanted;
                }
                updates++;
            }
        }
        return updates + " updates";
    }
}
