package redan

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"

	"github.com/redan-kv/redan/clients/go/kvv1"
)

const (
	// commandsPerMessage is where the server's own cost of a message no longer shows; it takes 10,000.
	commandsPerMessage = 500
	bytesPerMessage    = 512 << 10
	// messagesPerStream fits into one attempt's timeout even on a slow machine; the rest uses further streams.
	messagesPerStream = 20
)

// Pipeline collects commands that are sent together, which is by far the fastest way to send many. It is not atomic.
// Its commands run in order, also if some are retried. If a retry would break that order, the pipeline fails instead.
type Pipeline struct {
	client *Client
	queued []queued
	err    error
}

type queued struct {
	command   *kvv1.Command
	onlyReads bool
}

// Result is the outcome of one command of a pipeline.
type Result struct {
	// Value is the reply, as Execute returns it.
	Value any
	// Err is why the command failed.
	Err error
}

// Bytes returns a string reply, and false if the reply is nil. It fails if the command failed or the reply has another
// type.
func (r Result) Bytes() ([]byte, bool, error) {
	if r.Err != nil || r.Value == nil {
		return nil, false, r.Err
	}
	found, is := r.Value.([]byte)
	if !is {
		return nil, false, fmt.Errorf("redan: the reply is %T and no string", r.Value)
	}
	return found, true, nil
}

// Int returns an integer reply. It fails if the command failed or the reply has another type.
func (r Result) Int() (int64, error) {
	if r.Err != nil {
		return 0, r.Err
	}
	found, is := r.Value.(int64)
	if !is {
		return 0, fmt.Errorf("redan: the reply is %T and no integer", r.Value)
	}
	return found, nil
}

// Pipeline returns an empty pipeline, which is not safe for concurrent use.
func (c *Client) Pipeline() *Pipeline { return &Pipeline{client: c} }

// Len returns the number of queued commands.
func (p *Pipeline) Len() int { return len(p.queued) }

// Get reads a string.
func (p *Pipeline) Get(key string) *Pipeline { return p.Command("GET", key) }

// Set stores a string.
func (p *Pipeline) Set(key string, value []byte) *Pipeline { return p.Command("SET", key, value) }

// SetTTL stores a string with a TTL.
func (p *Pipeline) SetTTL(key string, value []byte, after time.Duration) *Pipeline {
	return p.Command("SET", key, value, "PX", int64((after+time.Millisecond-1)/time.Millisecond))
}

// Delete removes keys.
func (p *Pipeline) Delete(keys ...string) *Pipeline {
	args := []any{"DEL"}
	for _, key := range keys {
		args = append(args, key)
	}
	return p.Command(args...)
}

// Increment adds to an integer.
func (p *Pipeline) Increment(key string, delta int64) *Pipeline {
	return p.Command("INCRBY", key, delta)
}

// Command adds any command of the Redis API; it takes the same arguments as Execute.
func (p *Pipeline) Command(args ...any) *Pipeline {
	words, err := arguments(args)
	if err == nil && len(words) == 0 {
		err = errors.New("redan: a command has at least a name")
	}
	if err != nil {
		p.err = errors.Join(p.err, err)
		return p
	}
	one := queued{command: &kvv1.Command{Args: words}, onlyReads: onlyReads(words[0])}
	if !one.onlyReads && isDataCommand(words[0]) {
		one.command.RequestId = p.client.newID()
	}
	p.queued = append(p.queued, one)
	return p
}

// Execute sends all commands and returns one result for each, in order. The error is that of the first command that
// failed, if one did; the results say which. The pipeline is empty afterwards.
func (p *Pipeline) Execute(ctx context.Context) ([]Result, error) {
	all, err := p.queued, p.err
	p.queued, p.err = nil, nil
	if err != nil {
		return nil, err
	}
	sending := &batches{queued: all, results: make([]Result, len(all)), unknown: map[int]*Error{}}
	c := p.client
	attempts := newAttempts(&c.options, time.Now())
	for sending.next < len(all) {
		before := sending.next
		address := c.find(ctx, attempts)
		failure := c.send(ctx, address, sending, attempts)
		if sending.next > before {
			attempts = newAttempts(&c.options, time.Now()) // the time limit is one for going on
		}
		if failure == nil {
			continue
		}
		if !sending.mayResend() {
			c.avoidIfAtFault(address, failure)
		} else if c.pause(ctx, attempts, address, failure, true) == nil {
			continue
		}
		sending.gaveUp(failure)
		break
	}
	var first error
	for position, result := range sending.results {
		if failure, is := result.Err.(*Error); is && all[position].onlyReads { //nolint:errorlint // it is made here
			sending.results[position].Err = ofRead(failure)
		}
		if first == nil {
			first = sending.results[position].Err
		}
	}
	return sending.results, first
}

// batches are commands on their way. To keep their order, only the whole rest is ever sent again.
type batches struct {
	queued  []queued
	results []Result
	// next is the position of the first command whose result is not final.
	next int
	// sentUpTo is the position of the first command that was never sent.
	sentUpTo int
	// isOvertaken means that a write after next has run, as in another shard.
	isOvertaken bool
	// unknown is the last unknown outcome of each write that had one, until its result is final.
	unknown map[int]*Error
	// sent is no later than when any of those writes was first sent.
	sent time.Time
}

// mayResend reports whether the rest would run in order, and each of its writes once.
func (b *batches) mayResend() bool {
	for position := range b.unknown {
		if b.queued[position].command.GetRequestId() == "" {
			return false
		}
	}
	return !b.isOvertaken
}

// messages returns the commands of each message of the next stream.
func (b *batches) messages() [][]*kvv1.Command {
	var messages [][]*kvv1.Command
	var commands []*kvv1.Command
	size := 0
	end := len(b.queued)
	if len(b.unknown) > 0 {
		end = b.sentUpTo // the stream has an age, for which new writes could be refused
	}
	for _, one := range b.queued[b.next:end] {
		length := proto.Size(one.command)
		if len(commands) > 0 && (len(commands) >= commandsPerMessage || size+length > bytesPerMessage) {
			messages, commands, size = append(messages, commands), nil, 0
			if len(messages) == messagesPerStream {
				return messages
			}
		}
		commands, size = append(commands, one.command), size+length
	}
	return append(messages, commands)
}

// answered takes the result of one command; it returns the command's error if the stream stops at it.
func (b *batches) answered(position int, value any) *Error {
	failure, hasFailed := value.(*Error)
	if !hasFailed {
		b.results[position] = Result{Value: value}
	} else if b.failed(position, failure); mayPass(failure) || failure.Reason == "REQUEST_ID_EXPIRED" {
		return failure
	}
	mayHaveWritten := !b.queued[position].onlyReads && !(hasFailed && failure.outcome == ErrNotApplied)
	if position == b.next {
		delete(b.unknown, position)
		b.next++
	} else if mayHaveWritten {
		b.isOvertaken = true
	}
	return nil
}

// send sends a part of the rest over one stream; it returns why that stopped early, nil if it did not.
func (c *Client) send(ctx context.Context, address string, b *batches, attempts *attempts) *Error {
	isRepeat := len(b.unknown) > 0
	connection, failure := c.connect(ctx, address, true, attempts.probe(time.Now()))
	if failure != nil {
		return failure // nothing was sent
	}
	defer connection.release()
	limited, cancel := context.WithTimeout(c.authorized(ctx), attempts.limit(time.Now()))
	defer cancel()
	if !isRepeat {
		b.sent = time.Now()
	}
	messages, position := b.messages(), b.next
	b.sentUpTo = max(b.sentUpTo, position+len(slices.Concat(messages...)))
	stream, err := kvv1.NewKVServiceClient(connection).Pipeline(limited)
	if err != nil {
		return b.broke(errorOfCall(err), position, messages)
	}
	go func(sent time.Time) {
		for id, commands := range messages {
			request := &kvv1.PipelineRequest{
				BatchId: uint64(id), Database: c.options.database, ReadMode: c.options.readMode, //nolint:gosec // below 20
				Commands: commands, Ordered: true,
			}
			if isRepeat {
				request.RequestAge = ageSince(sent)
			}
			if stream.Send(request) != nil {
				return // Recv tells why
			}
		}
		_ = stream.CloseSend()
	}(b.sent)
	var why *Error
	for at, commands := range messages {
		response, err := stream.Recv()
		if err == nil && len(response.GetValues()) != len(commands) {
			err = io.ErrUnexpectedEOF
		}
		if err != nil {
			return b.broke(errorOfCall(err), position, messages[at:])
		}
		c.routes.answered(response.GetHeader())
		for _, value := range response.GetValues() {
			why = cmp.Or(why, b.answered(position, valueOf(value)))
			position++
		}
	}
	return why
}

// failed notes what a command that was sent failed with.
func (b *batches) failed(position int, why *Error) {
	b.results[position] = Result{Err: afterUnknown(b.unknown[position], why)}
	if why.outcome == ErrOutcomeUnknown && !b.queued[position].onlyReads {
		b.unknown[position] = why
	}
}

// broke notes that a stream ended before these messages were answered, whose commands begin at position.
func (b *batches) broke(failure *Error, position int, messages [][]*kvv1.Command) *Error {
	for at := range slices.Concat(messages...) {
		b.failed(position+at, failure)
	}
	return failure
}

// gaveUp completes the results of the rest.
func (b *batches) gaveUp(why *Error) {
	if b.next < b.sentUpTo {
		text := "an earlier command of the pipeline failed"
		why = &Error{Code: codes.Aborted, Reason: "EARLIER_COMMAND_FAILED", Message: text, outcome: ErrNotApplied}
	}
	for position := b.next; position < len(b.results); position++ {
		failure, hasFailed := b.results[position].Err.(*Error) //nolint:errorlint // it is made here
		if position >= b.sentUpTo {
			b.results[position].Err = why
		} else if b.isOvertaken && hasFailed && mayPass(failure) {
			text := failure.Message + "; it was not retried, because a later write has run"
			b.results[position].Err = &Error{Code: codes.Aborted, Reason: "OUT_OF_ORDER", Message: text, outcome: ErrOutcomeUnknown}
		}
	}
}
