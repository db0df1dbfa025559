package io.redan.client;

import io.grpc.CallOptions;
import io.grpc.Channel;
import io.grpc.stub.ClientCallStreamObserver;
import io.grpc.stub.ClientCalls;
import io.grpc.stub.ClientResponseObserver;
import io.redan.kv.v1.KVServiceGrpc;
import io.redan.kv.v1.PipelineRequest;
import io.redan.kv.v1.PipelineResponse;
import java.time.Duration;
import java.util.Iterator;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;

/** Sends the commands of a pipeline, on one stream after another, until all have a result. */
final class Sending {
  final CompletableFuture<List<Reply>> result = new CompletableFuture<>();
  private final Caller caller;
  private final Batches batches;
  private Attempts attempts;

  Sending(Caller caller, Batches batches) {
    this.caller = caller;
    this.batches = batches;
    this.attempts = caller.attempts(false, Duration.ZERO);
  }

  void attempt() {
    if (batches.left() == 0) {
      result.complete(batches.replies());
    } else if (!result.isDone()) {
      caller.find(attempts).thenAccept(this::send);
    }
  }

  private void send(String address) {
    caller
        .using(address, true, connection -> caller.channelOf(connection).thenCompose(this::sendOn))
        .whenComplete(
            (error, unsent) -> goOn(address, unsent == null ? error : Caller.errorOf(unsent)));
  }

  /** Makes one attempt. Returns why it stopped early, null if it did not. */
  private CompletableFuture<RedanException> sendOn(Channel channel) {
    var stream = new Stream();
    var nanos = attempts.nanos(System.nanoTime());
    var options = CallOptions.DEFAULT.withDeadlineAfter(nanos, TimeUnit.NANOSECONDS);
    var call = channel.newCall(KVServiceGrpc.getPipelineMethod(), options);
    ClientCalls.asyncBidiStreamingCall(call, stream);
    return stream.outcome;
  }

  /** Goes on with what is left, after an error if there is one. */
  private void goOn(String address, RedanException error) {
    if (error == null) {
      attempt();
      return;
    }
    caller.avoidIfAtFault(address, error);
    try {
      if (batches.mayResend()) {
        Later.run(attempts.pauseNanos(error, System.nanoTime(), true), this::attempt);
        return;
      }
    } catch (RedanException last) {
      // Each command reports its own error.
    }
    batches.gaveUp(error);
    result.complete(batches.replies());
  }

  /** One attempt. gRPC calls its methods one after the other. */
  private final class Stream implements ClientResponseObserver<PipelineRequest, PipelineResponse> {
    final CompletableFuture<RedanException> outcome = new CompletableFuture<>();
    private final int before = batches.left();
    private final Iterator<PipelineRequest> messages =
        batches.begin(System.nanoTime()).iterator();
    private ClientCallStreamObserver<PipelineRequest> requests;
    private boolean isSent;

    @Override
    public void beforeStart(ClientCallStreamObserver<PipelineRequest> requests) {
      this.requests = requests;
      requests.setOnReadyHandler(this::sendWhatFits);
      result.whenComplete(
          (replies, failure) -> {
            if (result.isCancelled()) {
              requests.cancel("the caller has cancelled the pipeline", null);
            }
          });
    }

    private void sendWhatFits() {
      if (outcome.isDone()) {
        return;
      }
      while (requests.isReady() && messages.hasNext()) {
        requests.onNext(batches.withAge(messages.next(), System.nanoTime()));
      }
      if (!messages.hasNext() && !isSent) {
        isSent = true;
        requests.onCompleted();
      }
    }

    @Override
    public void onNext(PipelineResponse response) {
      if (outcome.isDone()) {
        return; // the next attempt may have begun
      }
      try {
        batches.answered(response);
        caller.routes.answered(response.getHeader());
      } catch (RedanException wrong) {
        ended(wrong);
        requests.cancel(wrong.getMessage(), null);
      }
    }

    @Override
    public void onError(Throwable failure) {
      ended(Caller.errorOf(failure));
    }

    @Override
    public void onCompleted() {
      try {
        batches.ended();
        ended(null);
      } catch (RedanException early) {
        ended(early);
      }
    }

    private void ended(RedanException broken) {
      if (outcome.isDone()) {
        return;
      }
      if (broken != null) {
        batches.broke(broken);
      }
      if (batches.left() < before) {
        attempts = caller.attempts(false, Duration.ZERO); // the time limit is one for going on
      }
      outcome.complete(broken != null ? broken : batches.firstError());
    }
  }
}
