package io.redan.client;

import com.google.protobuf.Message;

/** Sets fields of requests by their names, which many requests have in common. */
final class Fields {
  private Fields() {}

  /** Sets a field; IllegalArgumentException means that this request has no such field. */
  static void set(Message.Builder request, String name, Object value) {
    var type = request.getDescriptorForType();
    var field = type.findFieldByName(name);
    if (field == null) {
      throw new IllegalArgumentException(
          name + " is not possible here: " + type.getName() + " has none");
    }
    request.setField(field, value);
  }
}
