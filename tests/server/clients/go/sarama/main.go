// sarama, told what to do as in package asked.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/IBM/sarama"

	"kafkaclient/asked"
)

type client struct {
	servers []string
	admin   sarama.ClusterAdmin
}

func main() {
	all := &client{servers: strings.Split(os.Args[1], ",")}
	admin, err := sarama.NewClusterAdmin(all.servers, settings())
	if err != nil {
		panic(err)
	}
	all.admin = admin
	asked.Serve(all.answer)
}

func settings() *sarama.Config {
	config := sarama.NewConfig()
	config.Version = sarama.MaxVersion
	config.Consumer.Offsets.Initial = sarama.OffsetOldest
	config.Consumer.Offsets.AutoCommit.Enable = false
	return config
}

func (c *client) answer(ctx context.Context, r asked.Request) (any, error) {
	switch r.Call {
	case "create_topic":
		return nil, c.admin.CreateTopic(r.Topic, &sarama.TopicDetail{NumPartitions: r.Partitions, ReplicationFactor: 3}, false)
	case "produce":
		return c.produce(r)
	case "transact":
		return nil, c.transact(r)
	case "read":
		config := settings()
		config.RackID = r.Rack
		return c.read(ctx, r, config)
	case "read_committed":
		config := settings()
		config.Consumer.IsolationLevel = sarama.ReadCommitted
		found, err := c.read(ctx, r, config)
		return numbers(found), err
	case "read_as_group":
		return c.readAsGroup(ctx, r)
	case "offset_at":
		found, err := c.admin.ListOffsets(map[string]map[int32]int64{r.Topic: {0: r.When}}, nil)
		if err != nil {
			return nil, err
		}
		if refused := found[r.Topic][0].Err; refused != sarama.ErrNoError {
			return nil, refused
		}
		return found[r.Topic][0].Offset, nil
	}
	if strings.Contains(r.Call, "group") {
		return c.answerOfGroups(r)
	}
	return c.answerOfTopics(r)
}

func (c *client) answerOfGroups(r asked.Request) (any, error) {
	switch r.Call {
	case "list_groups":
		groups, err := c.admin.ListConsumerGroups()
		names := []string{}
		for name := range groups {
			names = append(names, name)
		}
		return names, err
	case "group_state":
		groups, err := c.admin.DescribeConsumerGroups([]string{r.Group})
		if err != nil {
			return nil, err
		}
		return groups[0].State, nil
	case "group_offsets":
		found, err := c.admin.ListConsumerGroupOffsets(r.Group, nil)
		if err != nil {
			return nil, err
		}
		offsets := map[string]int64{}
		for partition, block := range found.Blocks[r.Topic] {
			offsets[strconv.Itoa(int(partition))] = block.Offset
		}
		return offsets, nil
	case "delete_group":
		return nil, c.admin.DeleteConsumerGroup(r.Group)
	case "set_group_offset":
		offsets := map[string]map[int32]sarama.OffsetAndMetadata{r.Topic: {0: {Offset: r.Offset, LeaderEpoch: -1}}}
		_, err := c.admin.AlterConsumerGroupOffsets(r.Group, offsets, nil)
		return nil, err
	case "delete_group_offset":
		return nil, c.admin.DeleteConsumerGroupOffset(r.Group, r.Topic, 0)
	}
	return nil, fmt.Errorf("no such call: %s", r.Call)
}

func (c *client) answerOfTopics(r asked.Request) (any, error) {
	switch r.Call {
	case "list_topics":
		topics, err := c.admin.ListTopics()
		names := []string{}
		for name := range topics {
			names = append(names, name)
		}
		return names, err
	case "replicas_of":
		topics, err := c.admin.DescribeTopics([]string{r.Topic})
		replicas := map[string][]int32{}
		for _, topic := range topics {
			for _, partition := range topic.Partitions {
				slices.Sort(partition.Replicas)
				replicas[strconv.Itoa(int(partition.ID))] = partition.Replicas
			}
		}
		return replicas, err
	case "delete_topic":
		return nil, c.admin.DeleteTopic(r.Topic)
	case "node_ids":
		return c.nodes()
	case "topic_config":
		return c.configs(sarama.TopicResource, r.Topic)
	case "broker_config":
		return c.configs(sarama.BrokerResource, strconv.Itoa(int(r.Node)))
	case "set_topic_config":
		change := sarama.IncrementalAlterConfigsEntry{Operation: sarama.IncrementalAlterConfigsOperationSet, Value: &r.Value}
		changes := map[string]sarama.IncrementalAlterConfigsEntry{r.Name: change}
		return nil, c.admin.IncrementalAlterConfig(sarama.TopicResource, r.Topic, changes, false)
	case "set_partition_count":
		return nil, c.admin.CreatePartitions(r.Topic, int32(r.Count), nil, false)
	case "delete_records":
		return nil, c.admin.DeleteRecords(r.Topic, map[int32]int64{0: r.Before})
	case "elect_preferred_leader":
		_, err := c.admin.ElectLeaders(sarama.PreferredElection, map[string][]int32{r.Topic: {0}})
		return nil, err
	case "reassign":
		return nil, c.admin.AlterPartitionReassignments(r.Topic, [][]int32{r.Replicas})
	case "partition_sizes":
		return c.sizes(r.Topic)
	}
	return nil, fmt.Errorf("no such call: %s", r.Call)
}

func (c *client) nodes() ([]int32, error) {
	brokers, _, err := c.admin.DescribeCluster()
	ids := []int32{}
	for _, broker := range brokers {
		ids = append(ids, broker.ID())
	}
	return ids, err
}

func (c *client) configs(kind sarama.ConfigResourceType, name string) (any, error) {
	found, err := c.admin.DescribeConfig(sarama.ConfigResource{Type: kind, Name: name})
	values := map[string]string{}
	for _, one := range found {
		values[one.Name] = one.Value
	}
	return values, err
}

func (c *client) sizes(topic string) (any, error) {
	nodes, err := c.nodes()
	if err != nil {
		return nil, err
	}
	found, err := c.admin.DescribeLogDirs(nodes)
	sizes := map[string]int64{}
	for node, directories := range found {
		for _, directory := range directories {
			for _, one := range directory.Topics {
				if one.Topic == topic {
					sizes[strconv.Itoa(int(node))] += one.Partitions[0].Size
				}
			}
		}
	}
	return sizes, err
}

func (c *client) produce(r asked.Request) (any, error) {
	config := settings()
	config.Producer.Partitioner = sarama.NewManualPartitioner
	config.Producer.Return.Successes = true
	config.Producer.RequiredAcks = sarama.RequiredAcks(r.Acks)
	if err := config.Producer.Compression.UnmarshalText([]byte(r.Codec)); err != nil {
		return nil, err
	}
	if r.Idempotent {
		config.Producer.Idempotent = true
		config.Producer.Retry.Max = 1000 // a tenth of a second each; 3 by default, which no election takes
		config.Net.MaxOpenRequests = 1
	}
	producer, err := sarama.NewAsyncProducer(c.servers, config)
	if err != nil {
		return nil, err
	}
	go func() {
		for number, given := range r.Records {
			producer.Input() <- message(r.Topic, number, given)
			time.Sleep(time.Duration(r.PauseMs) * time.Millisecond)
		}
		producer.AsyncClose()
	}()
	offsets := make([]int64, len(r.Records))
	failed := make(chan error, 1)
	go func() {
		var first error
		for one := range producer.Errors() {
			first = asked.First(first, one.Err)
		}
		failed <- first
	}()
	for told := range producer.Successes() {
		offsets[told.Metadata.(int)] = told.Offset
	}
	if r.Acks == 0 {
		offsets = []int64{}
	}
	return offsets, <-failed
}

func message(topic string, number int, given asked.Record) *sarama.ProducerMessage {
	sent := &sarama.ProducerMessage{Topic: topic, Value: sarama.ByteEncoder(given.Value), Metadata: number}
	if given.Key != nil {
		sent.Key = sarama.ByteEncoder(given.Key)
	}
	for _, header := range given.Headers {
		sent.Headers = append(sent.Headers, sarama.RecordHeader{Key: []byte(header.Name), Value: header.Value})
	}
	if given.TimestampMs != nil {
		sent.Timestamp = time.UnixMilli(*given.TimestampMs)
	}
	return sent
}

func (c *client) transact(r asked.Request) error {
	config := settings()
	config.Producer.Return.Successes = true
	config.Producer.RequiredAcks = sarama.WaitForAll
	config.Producer.Idempotent = true
	config.Producer.Transaction.ID = "writer-of-" + r.Topic
	config.Net.MaxOpenRequests = 1
	producer, err := sarama.NewSyncProducer(c.servers, config)
	if err != nil {
		return err
	}
	defer producer.Close()
	for number, commits := range r.Commits {
		if err := producer.BeginTxn(); err != nil {
			return err
		}
		value := sarama.StringEncoder(strconv.Itoa(number))
		_, _, sent := producer.SendMessage(&sarama.ProducerMessage{Topic: r.Topic, Value: value})
		offset := &sarama.PartitionOffsetMetadata{Partition: 0, Offset: int64(number) + 1, LeaderEpoch: -1}
		offsets := map[string][]*sarama.PartitionOffsetMetadata{r.Topic: {offset}}
		added := producer.AddOffsetsToTxn(offsets, r.Group)
		end := producer.AbortTxn
		if commits {
			end = producer.CommitTxn
		}
		if err := asked.First(sent, added, end()); err != nil {
			return err
		}
	}
	return nil
}

func (c *client) read(ctx context.Context, r asked.Request, config *sarama.Config) ([]asked.Record, error) {
	consumer, err := sarama.NewConsumer(c.servers, config)
	if err != nil {
		return nil, err
	}
	defer consumer.Close()
	partition, err := consumer.ConsumePartition(r.Topic, 0, r.Offset)
	for leaderChanges(err) && ctx.Err() == nil {
		time.Sleep(100 * time.Millisecond)
		partition, err = consumer.ConsumePartition(r.Topic, 0, r.Offset)
	}
	if err != nil {
		return nil, err
	}
	defer partition.Close()
	found := []asked.Record{}
	for len(found) < r.Count {
		select {
		case one := <-partition.Messages():
			found = append(found, record(one))
		case <-ctx.Done():
			return nil, fmt.Errorf("%d of %d records within the deadline", len(found), r.Count)
		}
	}
	return found, nil
}

// The leader is gone, not known yet, or has not caught up (KIP-207): sarama leaves it to its caller to ask again.
func leaderChanges(err error) bool {
	return errors.Is(err, sarama.ErrNotLeaderForPartition) || errors.Is(err, sarama.ErrLeaderNotAvailable) ||
		errors.Is(err, sarama.ErrOffsetNotAvailable)
}

func record(one *sarama.ConsumerMessage) asked.Record {
	at := one.Timestamp.UnixMilli()
	found := asked.Record{Offset: one.Offset, Value: one.Value, Key: one.Key, Headers: []asked.Header{}, TimestampMs: &at}
	for _, header := range one.Headers {
		found.Headers = append(found.Headers, asked.Header{Name: string(header.Key), Value: header.Value})
	}
	return found
}

func numbers(found []asked.Record) []int {
	values := []int{}
	for _, one := range found {
		value, err := strconv.Atoi(string(one.Value))
		if err != nil {
			panic(err)
		}
		values = append(values, value)
	}
	return values
}

// reader takes so many records of all partitions, commits them, and ends its session.
type reader struct {
	count int
	found []asked.Record
	taken sync.Mutex
	leave context.CancelFunc
}

func (*reader) Setup(sarama.ConsumerGroupSession) error   { return nil }
func (*reader) Cleanup(sarama.ConsumerGroupSession) error { return nil }

func (r *reader) ConsumeClaim(session sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim) error {
	for one := range claim.Messages() {
		r.taken.Lock()
		if len(r.found) < r.count {
			r.found = append(r.found, record(one))
			session.MarkMessage(one, "")
		}
		if len(r.found) == r.count {
			session.Commit()
			r.leave()
		}
		r.taken.Unlock()
	}
	return nil
}

func (c *client) readAsGroup(ctx context.Context, r asked.Request) (any, error) {
	group, err := sarama.NewConsumerGroup(c.servers, r.Group, settings())
	if err != nil {
		return nil, err
	}
	defer group.Close()
	reading, leave := context.WithCancel(ctx)
	defer leave()
	members := &reader{count: r.Count, leave: leave}
	for reading.Err() == nil {
		if err := group.Consume(reading, []string{r.Topic}, members); err != nil && !errors.Is(err, context.Canceled) {
			return nil, err
		}
	}
	if len(members.found) < r.Count {
		return nil, fmt.Errorf("%d of %d records within the deadline", len(members.found), r.Count)
	}
	return numbers(members.found), nil
}
