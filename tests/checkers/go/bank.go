package main

// Bank: transfers by scripts and by WATCH. Every read of all accounts shows the same total, and no account below zero.

import (
	"fmt"
	"slices"
	"sync/atomic"
)

const openingBalance = 20

var accounts = []string{"{account}:0", "{account}:1", "{account}:2", "{account}:3", "{account}:4"}

const transferInLua = `local balance, amount = tonumber(redis.call('GET', KEYS[1])), tonumber(ARGV[1])
if balance < amount then return 0 end
redis.call('SET', KEYS[1], balance - amount)
redis.call('INCRBY', KEYS[2], amount)
return 1`

const readAllInLua = `local balances = {}
for i, key in ipairs(KEYS) do balances[i] = redis.call('GET', key) end
return balances`

func bank() (int, string) {
	open := command{"MSETNX"}
	var gets []command
	for _, account := range accounts {
		open, gets = append(open, account, decimal(openingBalance)), append(gets, command{"GET", account})
	}
	waysToRead := [][]command{
		{slices.Concat(command{"MGET"}, accounts)},
		{slices.Concat(command{"EVAL_RO", readAllInLua, decimal(len(accounts))}, accounts)},
		transaction(gets...),
	}
	var transfers, reads atomic.Int64
	runClients("bank", 6, func(c *client) {
		c.insist(open)
		for c.next() {
			order, amount := c.random.Perm(len(accounts)), 1+c.random.Int63n(openingBalance)
			from, to := accounts[order[0]], accounts[order[1]]
			switch c.random.Intn(4) {
			case 0:
				if c.call("EVAL", transferInLua, "2", from, to, decimal(amount)).value == int64(1) {
					transfers.Add(1)
				}
			case 1, 2:
				if transferUnderWatch(c, from, to, amount) {
					transfers.Add(1)
				}
			default:
				if r := last(c.exchange(pick(c, waysToRead...)...)); r.ok() {
					reads.Add(1)
					checkBalances(r)
				}
			}
		}
	})
	return int(transfers.Load() + reads.Load()), fmt.Sprintf("%d transfers", transfers.Load())
}

// transferUnderWatch watches the accounts one after the other, so that a fault can come between the two WATCHes.
func transferUnderWatch(c *client, from, to string, amount int64) bool {
	balances := map[string]int64{}
	for _, account := range []string{from, to} {
		replies := c.exchange(command{"WATCH", account}, command{"GET", account})
		if !allOK(replies) {
			c.disconnect()
			return false
		}
		balances[account] = number(replies[1].value)
	}
	amount = min(amount, balances[from])
	withdraw, deposit := command{"SET", from, decimal(balances[from] - amount)}, command{"SET", to, decimal(balances[to] + amount)}
	return elements(last(c.exchange(transaction(withdraw, deposit)...)).value) != nil
}

func checkBalances(r reply) {
	var total, lowest int64
	for _, balance := range elements(r.value) {
		total, lowest = total+number(balance), min(lowest, number(balance))
	}
	if total != int64(openingBalance*len(accounts)) || lowest < 0 {
		violation("wrong balances", "%v at %v", r.value, r.received)
	}
}
