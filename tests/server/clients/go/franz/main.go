// franz-go, told what to do as in package asked.
package main

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"kafkaclient/asked"
)

type client struct {
	servers []string
	admin   *kadm.Client
}

func main() {
	servers := strings.Split(os.Args[1], ",")
	connected, err := kgo.NewClient(kgo.SeedBrokers(servers...), kgo.MetadataMinAge(10*time.Millisecond))
	if err != nil {
		panic(err)
	}
	all := &client{servers, kadm.NewClient(connected)}
	asked.Serve(all.answer)
}

func (c *client) answer(ctx context.Context, r asked.Request) (any, error) {
	switch r.Call {
	case "create_topic":
		created, err := c.admin.CreateTopics(ctx, r.Partitions, 3, nil, r.Topic)
		return nil, asked.First(err, created.Error())
	case "produce":
		return c.produce(ctx, r)
	case "read":
		return c.read(ctx, r)
	case "read_as_group":
		return c.readAsGroup(ctx, r, kgo.ConsumeTopics(r.Topic))
	case "read_as_consumer":
		return c.readAsGroup(ctx, r, kgo.ConsumeTopics(r.Topic), kgo.Balancers(kgo.StickyBalancer()), kgo.ServerSideBalancer())
	case "read_by_expression":
		return c.readAsGroup(ctx, r, kgo.ConsumeTopics(r.Expression), kgo.ConsumeRegex(),
			kgo.Balancers(kgo.StickyBalancer()), kgo.ServerSideBalancer())
	case "offset_at":
		return c.offsetAt(ctx, r)
	}
	if strings.Contains(r.Call, "group") {
		return c.answerOfGroups(ctx, r)
	}
	return c.answerOfTopics(ctx, r)
}

func (c *client) answerOfGroups(ctx context.Context, r asked.Request) (any, error) {
	switch r.Call {
	case "list_groups":
		groups, err := c.admin.ListGroups(ctx)
		return groups.Groups(), err
	case "group_state":
		groups, err := c.admin.ListGroups(ctx)
		return groups[r.Group].State, err
	case "group_offsets":
		found, err := c.admin.FetchOffsets(ctx, r.Group)
		offsets := map[string]int64{}
		for partition, offset := range found[r.Topic] {
			offsets[strconv.Itoa(int(partition))] = offset.At
		}
		return offsets, asked.First(err, found.Error())
	case "delete_group":
		deleted, err := c.admin.DeleteGroup(ctx, r.Group)
		return nil, asked.First(err, deleted.Err)
	case "set_group_offset":
		var offsets kadm.Offsets
		offsets.AddOffset(r.Topic, 0, r.Offset, -1)
		set, err := c.admin.CommitOffsets(ctx, r.Group, offsets)
		return nil, asked.First(err, set.Error())
	case "delete_group_offset":
		deleted, err := c.admin.DeleteOffsets(ctx, r.Group, partitionZero(r.Topic))
		return nil, asked.First(err, deleted.Error())
	}
	return nil, fmt.Errorf("no such call: %s", r.Call)
}

func (c *client) answerOfTopics(ctx context.Context, r asked.Request) (any, error) {
	switch r.Call {
	case "list_topics":
		topics, err := c.admin.ListTopics(ctx)
		return topics.Names(), err
	case "replicas_of":
		topics, err := c.admin.ListTopics(ctx, r.Topic)
		replicas := map[string][]int32{}
		for partition, detail := range topics[r.Topic].Partitions {
			slices.Sort(detail.Replicas)
			replicas[strconv.Itoa(int(partition))] = detail.Replicas
		}
		return replicas, err
	case "delete_topic":
		deleted, err := c.admin.DeleteTopics(ctx, r.Topic)
		return nil, asked.First(err, deleted.Error())
	case "node_ids":
		metadata, err := c.admin.BrokerMetadata(ctx)
		return metadata.Brokers.NodeIDs(), err
	case "topic_config":
		return configs(c.admin.DescribeTopicConfigs(ctx, r.Topic))
	case "broker_config":
		return configs(c.admin.DescribeBrokerConfigs(ctx, r.Node))
	case "set_topic_config":
		_, err := c.admin.AlterTopicConfigs(ctx, []kadm.AlterConfig{{Name: r.Name, Value: &r.Value}}, r.Topic)
		return nil, err
	case "set_partition_count":
		grown, err := c.admin.UpdatePartitions(ctx, r.Count, r.Topic)
		return nil, asked.First(err, grown.Error())
	case "delete_records":
		var offsets kadm.Offsets
		offsets.AddOffset(r.Topic, 0, r.Before, -1)
		deleted, err := c.admin.DeleteRecords(ctx, offsets)
		return nil, asked.First(err, deleted.Error())
	case "elect_preferred_leader":
		_, err := c.admin.ElectLeaders(ctx, kadm.ElectPreferredReplica, partitionZero(r.Topic))
		return nil, err
	case "reassign":
		var wanted kadm.AlterPartitionAssignmentsReq
		wanted.Assign(r.Topic, 0, r.Replicas)
		assigned, err := c.admin.AlterPartitionAssignments(ctx, wanted)
		return nil, asked.First(err, assigned.Error())
	case "partition_sizes":
		found, err := c.admin.DescribeAllLogDirs(ctx, partitionZero(r.Topic))
		sizes := map[string]int64{}
		for node, directories := range found {
			sizes[strconv.Itoa(int(node))] = directories.Size()
		}
		return sizes, err
	}
	return nil, fmt.Errorf("no such call: %s", r.Call)
}

func (c *client) produce(ctx context.Context, r asked.Request) (any, error) {
	codecs := map[string]kgo.CompressionCodec{
		"none": kgo.NoCompression(), "gzip": kgo.GzipCompression(), "snappy": kgo.SnappyCompression(),
		"lz4": kgo.Lz4Compression(), "zstd": kgo.ZstdCompression(),
	}
	acks := map[int]kgo.Acks{0: kgo.NoAck(), 1: kgo.LeaderAck(), -1: kgo.AllISRAcks()}
	options := []kgo.Opt{
		kgo.SeedBrokers(c.servers...), kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.RequiredAcks(acks[r.Acks]),
		kgo.ProducerBatchCompression(codecs[r.Codec]), kgo.ProducerLinger(2 * time.Millisecond),
	}
	if !r.Idempotent {
		options = append(options, kgo.DisableIdempotentWrite())
	}
	producer, err := kgo.NewClient(options...)
	if err != nil {
		return nil, err
	}
	defer producer.Close()
	offsets := make([]int64, len(r.Records))
	failed := make(chan error, len(r.Records))
	for number, given := range r.Records {
		sent := &kgo.Record{Topic: r.Topic, Key: given.Key, Value: given.Value}
		for _, header := range given.Headers {
			sent.Headers = append(sent.Headers, kgo.RecordHeader{Key: header.Name, Value: header.Value})
		}
		if given.TimestampMs != nil {
			sent.Timestamp = time.UnixMilli(*given.TimestampMs)
		}
		producer.Produce(ctx, sent, func(told *kgo.Record, err error) {
			offsets[number] = told.Offset
			failed <- err
		})
		time.Sleep(time.Duration(r.PauseMs) * time.Millisecond)
	}
	for range r.Records {
		err = asked.First(err, <-failed)
	}
	if r.Acks == 0 {
		offsets = []int64{}
	}
	return offsets, err
}

func (c *client) read(ctx context.Context, r asked.Request) (any, error) {
	from := map[string]map[int32]kgo.Offset{r.Topic: {0: kgo.NewOffset().At(r.Offset)}}
	consumer, err := kgo.NewClient(kgo.SeedBrokers(c.servers...), kgo.ConsumePartitions(from), kgo.Rack(r.Rack))
	if err != nil {
		return nil, err
	}
	defer consumer.Close()
	read, err := polled(ctx, consumer, r.Count)
	answers := []asked.Record{}
	for _, one := range read {
		time := one.Timestamp.UnixMilli()
		answer := asked.Record{Offset: one.Offset, Value: one.Value, Key: one.Key, Headers: []asked.Header{}, TimestampMs: &time}
		for _, header := range one.Headers {
			answer.Headers = append(answer.Headers, asked.Header{Name: header.Key, Value: header.Value})
		}
		answers = append(answers, answer)
	}
	return answers, err
}

func (c *client) readAsGroup(ctx context.Context, r asked.Request, options ...kgo.Opt) (any, error) {
	options = append(options, kgo.SeedBrokers(c.servers...), kgo.ConsumerGroup(r.Group), kgo.DisableAutoCommit(),
		kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()))
	consumer, err := kgo.NewClient(options...)
	if err != nil {
		return nil, err
	}
	defer consumer.Close()
	read, err := polled(ctx, consumer, r.Count)
	if err != nil {
		return nil, err
	}
	values := []int{}
	for _, one := range read {
		value, err := strconv.Atoi(string(one.Value))
		if err != nil {
			return nil, err
		}
		values = append(values, value)
	}
	return values, consumer.CommitRecords(ctx, read...)
}

func polled(ctx context.Context, consumer *kgo.Client, count int) ([]*kgo.Record, error) {
	found := []*kgo.Record{}
	for len(found) < count {
		fetches := consumer.PollRecords(ctx, count-len(found))
		if ctx.Err() != nil {
			return nil, fmt.Errorf("%d of %d records within the deadline", len(found), count)
		}
		found = append(found, fetches.Records()...)
	}
	return found, nil
}

func (c *client) offsetAt(ctx context.Context, r asked.Request) (any, error) {
	var listed kadm.ListedOffsets
	var err error
	switch r.When {
	case -2:
		listed, err = c.admin.ListStartOffsets(ctx, r.Topic)
	case -1:
		listed, err = c.admin.ListEndOffsets(ctx, r.Topic)
	default:
		listed, err = c.admin.ListOffsetsAfterMilli(ctx, r.When, r.Topic)
	}
	found, _ := listed.Lookup(r.Topic, 0)
	return found.Offset, asked.First(err, found.Err)
}

func configs(found kadm.ResourceConfigs, err error) (any, error) {
	values := map[string]*string{}
	for _, resource := range found {
		err = asked.First(err, resource.Err)
		for _, one := range resource.Configs {
			values[one.Key] = one.Value
		}
	}
	return values, err
}

func partitionZero(topic string) kadm.TopicsSet {
	return kadm.TopicsSet{topic: {0: {}}}
}
