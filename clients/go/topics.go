package seatrial

import "context"

// A Partition is a partition of a Kafka topic. Its records are part of the checked history, so produce to it only
// through this type.
type Partition struct {
	cluster *Cluster
	topic   string
	number  int
}

// A Record is a record of a [Partition].
type Record struct {
	Offset int64
	Value  string // the stored bytes, which need not be UTF-8
}

// Topic creates a topic with a replica on every node, unless it exists, and returns its partitions. The system must
// have a Kafka endpoint.
func (c *Cluster) Topic(name string, partitions int) []*Partition {
	c.t.Helper()
	c.must(c.wait(c.ctx, "/topics", object{"topic": name, "partitions": partitions}, nil))
	all := make([]*Partition, partitions)
	for number := range all {
		all[number] = &Partition{c, name, number}
	}
	return all
}

// Produce appends a record with acks=all, and returns its offset. Each value may be sent to its topic only once.
// The request is repeated as by an idempotent producer, unless you pass [Once].
func (p *Partition) Produce(value string, options ...KeyOption) int64 {
	p.cluster.t.Helper()
	offset, err := p.TryProduce(p.cluster.ctx, value, options...)
	p.cluster.must(err)
	return offset
}

// TryProduce is like [Partition.Produce], but returns an error.
func (p *Partition) TryProduce(ctx context.Context, value string, options ...KeyOption) (int64, error) {
	var result struct{ Offset int64 }
	err := p.operate(ctx, "produce", object{"value": value}, options, &result)
	return result.Offset, err
}

// Fetch returns the committed records from an offset on. It reads from the leader, or from the replica of [Via].
func (p *Partition) Fetch(offset int64, options ...KeyOption) []Record {
	p.cluster.t.Helper()
	records, err := p.TryFetch(p.cluster.ctx, offset, options...)
	p.cluster.must(err)
	return records
}

// TryFetch is like [Partition.Fetch], but returns an error.
func (p *Partition) TryFetch(ctx context.Context, offset int64, options ...KeyOption) ([]Record, error) {
	var result struct {
		Records []struct {
			Record
			Bytes []byte // only for a binary value
		}
	}
	err := p.operate(ctx, "fetch", object{"offset": offset}, options, &result)
	records := make([]Record, len(result.Records))
	for at, fetched := range result.Records {
		if records[at] = fetched.Record; fetched.Bytes != nil {
			records[at].Value = string(fetched.Bytes)
		}
	}
	return records, err
}

// Leader returns the partition's leader according to the metadata. With [Via], it asks that node, which may know none.
func (p *Partition) Leader(options ...KeyOption) (leader Node, ok bool) {
	p.cluster.t.Helper()
	var result struct{ Node Node }
	p.cluster.must(p.operate(p.cluster.ctx, "leader", object{}, options, &result))
	return result.Node, result.Node != 0
}

func (p *Partition) operate(ctx context.Context, name string, body object, options []KeyOption, result any) error {
	body["topic"], body["partition"] = p.topic, p.number
	return p.cluster.operate(ctx, "/topics/"+name, body, options, result)
}
