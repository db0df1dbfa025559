package io.redan.client;

import com.google.protobuf.Message;
import java.time.Duration;
import java.time.Instant;
import java.util.List;

/**
 * When a key expires. A key that is stored without an Expiry does not expire, and loses any
 * previous expiry time.
 */
public final class Expiry implements SetOption {
  /** Keeps the current expiry time of the key. */
  public static final Expiry KEEP = new Expiry("keep_ttl", true, List.of("KEEPTTL"));

  /** The TTL of a key that does not expire. */
  public static final Duration NEVER = Duration.ofSeconds(Long.MAX_VALUE);

  private final String field;
  private final Object value;
  private final List<Object> words;

  private Expiry(String field, Object value, List<Object> words) {
    this.field = field;
    this.value = value;
    this.words = words;
  }

  /** Sets the TTL of the key. */
  public static Expiry after(Duration ttl) {
    return new Expiry("ttl", Times.duration(ttl), List.of("PX", Times.millis(ttl)));
  }

  /** Sets the expiry time of the key. */
  public static Expiry at(Instant time) {
    return new Expiry("expire_at", Times.timestamp(time), List.of("PXAT", time.toEpochMilli()));
  }

  /** Attaches the key to a lease. */
  public static Expiry with(Lease lease) {
    return new Expiry("lease_id", lease.id(), null);
  }

  /** Sets the field of a request. */
  void applyTo(Message.Builder request) {
    Fields.set(request, field, value);
  }

  /** Returns the arguments of SET for it. */
  List<Object> words() {
    if (words == null) {
      throw new IllegalArgumentException("a command cannot let a key live as long as a lease");
    }
    return words;
  }
}
