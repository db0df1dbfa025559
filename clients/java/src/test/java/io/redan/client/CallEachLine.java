package io.redan.client;

import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.util.stream.Collectors;

/**
 * Makes the call that each line of its input asks for, for tests that disturb one call at a time.
 *
 * <p>Usage: CallEachLine HOST:PORT,HOST:PORT,…. What it reads and prints is in
 * clients/tests/soaks.py.
 */
public final class CallEachLine {
  private CallEachLine() {}

  public static void main(String... args) throws IOException {
    var input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
    try (var client = Environment.clientAt(args[0])) {
      input.lines().forEach(line -> System.out.println(resultsOf(client, line)));
    }
  }

  /** Makes a call, and returns the result of each of its commands. */
  private static String resultsOf(RedanClient<String> client, String line) {
    var parts = line.split(" ", 2);
    if (parts[0].equals("increment")) {
      try {
        return Long.toString(client.increment(parts[1]));
      } catch (RedanException error) {
        return wordFor(error);
      }
    }
    var pipeline = client.pipeline();
    for (var command : parts[1].split(";")) {
      pipeline.command((Object[]) command.split(" "));
    }
    return pipeline.executeEach().stream()
        .map(reply -> reply.error().map(CallEachLine::wordFor).orElseGet(reply::toString))
        .collect(Collectors.joining(" "));
  }

  /** Returns the class and the reason of an error. */
  static String wordFor(RedanException error) {
    if (error instanceof OutcomeUnknownException) {
      return "unknown:" + error.reason();
    }
    return (error instanceof NotAppliedException ? "not_applied:" : "rejected:") + error.reason();
  }
}
