package io.redan.client;

/** The consistency of a read. */
public enum ReadMode {
  /** The read mode of the node; linearizable by default. */
  DEFAULT(io.redan.kv.v1.ReadMode.READ_MODE_UNSPECIFIED),
  /** The read reflects every write that was acknowledged before the call began. */
  LINEARIZABLE(io.redan.kv.v1.ReadMode.READ_MODE_LINEARIZABLE),
  /**
   * The read reflects the local state of the node, which may be out of date. The node responds
   * without contacting other nodes, even if there is no leader.
   */
  STALE(io.redan.kv.v1.ReadMode.READ_MODE_STALE);

  final io.redan.kv.v1.ReadMode sent;

  ReadMode(io.redan.kv.v1.ReadMode sent) {
    this.sent = sent;
  }
}
