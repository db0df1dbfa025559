//! Makes the call that each line of its input asks for, for tests that disturb one call at a time.
//!
//! Usage: calls HOST:PORT,HOST:PORT,…. What it reads and prints is in clients/tests/soaks.py.

mod environment;

use std::{env, io};

use redan_client::{Client, Command, Error, Outcome, Value};

// Reading the input blocks this thread, so the connections need another.
#[tokio::main(worker_threads = 1)]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let addresses = env::args().nth(1).ok_or("usage: calls ADDRESSES")?;
    let client = environment::connect(&addresses)?.lazy()?;
    for line in io::stdin().lines() {
        let words: Vec<_> = results_of(&client, &line?).await.into_iter().map(word_for).collect();
        println!("{}", words.join(" "));
    }
    Ok(())
}

/// Makes a call, and returns the result of each of its commands.
async fn results_of(client: &Client, line: &str) -> Vec<Result<Value, Error>> {
    let (kind, rest) = line.split_once(' ').unwrap_or_default();
    if kind == "increment" {
        return vec![client.increment(rest, 1).await.map(Value::Integer)];
    }
    let mut pipeline = client.pipeline();
    pipeline.extend(rest.split(';').map(|command| Command::from(command.split(' '))));
    pipeline.results().await
}

/// Returns a result as it is printed.
fn word_for(result: Result<Value, Error>) -> String {
    match result {
        Ok(value) => value.integer().map_or_else(|| format!("{value:?}"), |number| number.to_string()),
        Err(error) => match error.outcome() {
            Outcome::Unknown => format!("unknown:{}", error.reason()),
            Outcome::NotApplied => format!("not_applied:{}", error.reason()),
            _ => format!("rejected:{}", error.reason()),
        },
    }
}
