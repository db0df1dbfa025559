package redan

import (
	"context"
	"errors"

	"github.com/redan-kv/redan/clients/go/kvv1"
)

// Comparison is the operator of a transaction's condition.
type Comparison = kvv1.CompareResult

const (
	// Equal holds if the key's value or version equals the given one.
	Equal Comparison = kvv1.CompareResult_COMPARE_RESULT_UNSPECIFIED
	// NotEqual holds if the key's value or version differs from the given one, or if there is no string to compare.
	NotEqual Comparison = kvv1.CompareResult_COMPARE_RESULT_NOT_EQUAL
	// Greater holds if the key's value sorts after the given one in byte order.
	Greater Comparison = kvv1.CompareResult_COMPARE_RESULT_GREATER
	// Less holds if the key's value sorts before the given one in byte order.
	Less Comparison = kvv1.CompareResult_COMPARE_RESULT_LESS
)

// Transaction atomically checks conditions on keys, then runs the Success commands if all hold, and the Failure
// commands otherwise.
type Transaction struct {
	client  *Client
	request *kvv1.TxnRequest
	err     error
}

// Transaction returns an empty transaction, which is not safe for concurrent use.
func (c *Client) Transaction() *Transaction {
	return &Transaction{client: c, request: &kvv1.TxnRequest{Database: c.options.database}}
}

func (t *Transaction) expect(what *kvv1.Compare) *Transaction {
	t.request.Compare = append(t.request.Compare, what)
	return t
}

// ExpectValue adds a condition that compares the string at a key with value.
func (t *Transaction) ExpectValue(key string, comparison Comparison, value []byte) *Transaction {
	return t.expect(&kvv1.Compare{Key: []byte(key), Target: &kvv1.Compare_Value{Value: value}, Result: comparison})
}

// ExpectExists adds the condition that a key of any type exists or, if exists is false, that it does not.
func (t *Transaction) ExpectExists(key string, exists bool) *Transaction {
	return t.expect(&kvv1.Compare{Key: []byte(key), Target: &kvv1.Compare_Exists{Exists: exists}})
}

// ExpectVersion adds the condition that a key still has the given version (Equal), or has a different one (NotEqual).
func (t *Transaction) ExpectVersion(key string, comparison Comparison, version uint64) *Transaction {
	return t.expect(&kvv1.Compare{Key: []byte(key), Target: &kvv1.Compare_Version{Version: version}, Result: comparison})
}

// ExpectLock adds the condition that a lock is still held with this fencing token.
func (t *Transaction) ExpectLock(name string, token uint64) *Transaction {
	return t.expect(&kvv1.Compare{Key: []byte(name), Target: &kvv1.Compare_LockToken{LockToken: token}})
}

// Success adds a command to run if all conditions hold; it takes the same arguments as Client.Execute.
func (t *Transaction) Success(args ...any) *Transaction {
	return t.add(&t.request.Success, args)
}

// Failure adds a command to run if any condition fails.
func (t *Transaction) Failure(args ...any) *Transaction {
	return t.add(&t.request.Failure, args)
}

func (t *Transaction) add(to *[]*kvv1.Command, args []any) *Transaction {
	words, err := arguments(args)
	if err != nil {
		t.err = errors.Join(t.err, err)
		return t
	}
	*to = append(*to, &kvv1.Command{Args: words})
	return t
}

// Execute runs the transaction. It returns whether all conditions held, and returns one result for each command that
// ran, in order. The error is that of the first command that failed, if one did; the others still ran.
func (t *Transaction) Execute(ctx context.Context) (bool, []Result, error) {
	if t.err != nil {
		return false, nil, t.err
	}
	t.request.RequestId = t.client.newID()
	response, err := write(ctx, t.client, kvv1.KVServiceClient.Txn, t.request)
	if err != nil {
		return false, nil, err
	}
	results := make([]Result, len(response.GetValues()))
	for position, value := range response.GetValues() {
		results[position] = resultOf(value)
		if failure := results[position].Err; failure != nil && err == nil {
			err = failure
		}
	}
	return response.GetSucceeded(), results, err
}

func resultOf(value *kvv1.Value) Result {
	found := valueOf(value)
	if failure, is := found.(*Error); is {
		return Result{Err: failure}
	}
	return Result{Value: found}
}
