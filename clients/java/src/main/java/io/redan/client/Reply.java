package io.redan.client;

import com.google.protobuf.ByteString;
import io.redan.kv.v1.Value;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;

/**
 * The reply to a command. Each method reads it as one type, and throws the command's error if the
 * command failed, or {@link IllegalStateException} if the reply is of another type.
 */
public final class Reply {
  private final Value value;
  private final RedanException error;

  Reply(Value value) {
    this.value = value;
    this.error = value.hasError() ? Errors.ofCommand(value.getError()) : null;
  }

  Reply(RedanException error) {
    this.value = Value.getDefaultInstance();
    this.error = error;
  }

  /** Returns the command's error, if it failed. */
  public Optional<RedanException> error() {
    return Optional.ofNullable(error);
  }

  /** Throws what the command failed with, if it did. */
  void unlessFailed() {
    answered();
  }

  /** Returns whether the reply is null, as for a key that does not exist. */
  public boolean isNull() {
    var kind = answered().getKindCase();
    return kind == Value.KindCase.NULL || kind == Value.KindCase.KIND_NOT_SET;
  }

  /** Returns a string, status or numeric reply as text. */
  public String text() {
    return switch (answered().getKindCase()) {
      case STATUS -> value.getStatus();
      case INTEGER -> Long.toString(value.getInteger());
      case DOUBLE -> Double.toString(value.getDouble());
      default -> Text.decoded(bulk());
    };
  }

  /** Returns a string as bytes. */
  public byte[] bytes() {
    return bulk().toByteArray();
  }

  /** Returns a string reply, decoded with the codec. */
  public <V> V as(Codec<V> codec) {
    return codec.decode(bulk());
  }

  private ByteString bulk() {
    return switch (answered().getKindCase()) {
      case BULK -> value.getBulk();
      case VERBATIM -> value.getVerbatim().getText();
      default -> throw other("string");
    };
  }

  /** Returns an integer. */
  public long integer() {
    if (answered().getKindCase() != Value.KindCase.INTEGER) {
      throw other("integer");
    }
    return value.getInteger();
  }

  /** Returns an integer or floating-point reply as a double. */
  public double number() {
    return switch (answered().getKindCase()) {
      case DOUBLE -> value.getDouble();
      case INTEGER -> value.getInteger();
      default -> throw other("number");
    };
  }

  /** Returns a boolean reply. An integer reply is true unless it is 0. */
  public boolean truth() {
    return switch (answered().getKindCase()) {
      case BOOLEAN -> value.getBoolean();
      case INTEGER -> value.getInteger() != 0;
      default -> throw other("truth value");
    };
  }

  /** Returns the elements of an array or set reply. */
  public List<Reply> list() {
    var all =
        switch (answered().getKindCase()) {
          case ARRAY -> value.getArray();
          case SET -> value.getSet();
          default -> throw other("list");
        };
    return all.getValuesList().stream().map(Reply::new).toList();
  }

  /** Returns the entries of a map reply, in the order in which the server sent them. */
  public Map<String, Reply> map() {
    if (answered().getKindCase() != Value.KindCase.MAP) {
      throw other("map");
    }
    var pairs = new LinkedHashMap<String, Reply>();
    value
        .getMap()
        .getEntriesList()
        .forEach(pair -> pairs.put(new Reply(pair.getKey()).text(), new Reply(pair.getValue())));
    return pairs;
  }

  private Value answered() {
    if (error != null) {
      throw error;
    }
    return value;
  }

  private IllegalStateException other(String wanted) {
    return new IllegalStateException("the reply is no " + wanted + " but " + this);
  }

  /** Returns the reply as human-readable text. */
  @Override
  public String toString() {
    if (error != null) {
      return error.toString();
    }
    return switch (value.getKindCase()) {
      case ARRAY, SET -> list().toString();
      case MAP -> map().toString();
      case BOOLEAN -> Boolean.toString(value.getBoolean());
      case NULL, KIND_NOT_SET -> "null";
      default -> text();
    };
  }
}
