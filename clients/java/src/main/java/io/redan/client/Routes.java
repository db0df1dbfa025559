package io.redan.client;

import io.redan.cluster.v1.Member;
import io.redan.cluster.v1.StatusResponse;
import io.redan.kv.v1.ResponseHeader;
import java.util.ArrayList;
import java.util.Comparator;
import java.util.HashMap;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.regex.Pattern;

/**
 * Which node to ask: the leader if it is known, because any other node would forward to it; else
 * any reachable one.
 *
 * <p>A node that failed is asked again only when no other is left, or after {@link #AVOID_NANOS}.
 * The addresses that the caller gave are never forgotten, because those that the cluster
 * advertises may be unreachable from here. They also define the cluster: any other address is
 * trusted only with a cluster id that was learned through them.
 *
 * <p>Leaves to the caller: asking for Status, and the time.
 */
final class Routes {
  /** About as long as a node needs to restart, and longer than an election. */
  static final long AVOID_NANOS = 2_000_000_000;

  private static final int DEFAULT_PORT = 7400;
  private static final Pattern ADDRESS =
      Pattern.compile("(\\[[^\\[\\]]+]|[^:\\[\\]\\s]+)(?::(\\d{1,5}))?");

  final Set<String> given = new LinkedHashSet<>();

  /** The id of the cluster, or those of its shards. */
  private List<String> clusterIds = List.of();

  private List<String> members = List.of();

  /** Until when each address that failed is asked last. */
  private final Map<String, Long> avoided = new HashMap<>();

  private String target = "";
  private long term;

  /** Takes addresses; each may be several with commas between. */
  Routes(List<String> addresses) {
    for (var some : addresses) {
      for (var address : some.split(",", -1)) {
        given.add(withPort(address.strip()));
      }
    }
    if (given.isEmpty()) {
      throw new IllegalArgumentException("at least one address is needed");
    }
  }

  private static String withPort(String address) {
    var parts = ADDRESS.matcher(address);
    if (parts.matches()) {
      var port = parts.group(2) == null ? DEFAULT_PORT : Integer.parseInt(parts.group(2));
      if (port > 0 && port < 65536) {
        return parts.group(1) + ":" + port;
      }
    }
    throw new IllegalArgumentException("invalid address '" + address + "': expected host:port");
  }

  /** Returns the node to ask, "" if it has to be found out first. */
  synchronized String target() {
    return target;
  }

  /** Returns the nodes to ask for Status, with those that failed recently last. */
  synchronized List<String> candidates(long now) {
    var known = new LinkedHashSet<>(given);
    known.addAll(members);
    var sorted = new ArrayList<>(known);
    sorted.sort(
        Comparator.comparingLong(address -> Math.max(0, avoided.getOrDefault(address, now) - now)));
    return sorted;
  }

  /** Notes that a node should not be asked next. */
  synchronized void failed(String address, long now) {
    avoided.put(address, now + AVOID_NANOS);
    if (target.equals(address)) {
      target = "";
    }
  }

  /** Returns whether a node with this cluster id may be used. */
  synchronized boolean isOwn(String clusterId) {
    return clusterId != null && clusterIds.contains(clusterId);
  }

  /** Records the cluster id at a given address. A new one, as after a restore, replaces the old. */
  synchronized void adopt(String clusterId) {
    if (!isOwn(clusterId)) {
      clusterIds = List.of(clusterId);
    }
  }

  /** Records the ids of all shards, as a node of the cluster has listed them. */
  synchronized void learnedShards(List<String> ids) {
    if (!ids.isEmpty()) {
      clusterIds = ids;
    }
  }

  /**
   * Records the cluster status that the node at an address returned, and returns the node to ask.
   */
  synchronized String learned(String address, StatusResponse status, long now) {
    members =
        status.getMembersList().stream()
            .map(Member::getGrpcAddress)
            .filter(at -> !at.isEmpty())
            .toList();
    term = Math.max(term, status.getTerm());
    target = address;
    if (!status.getNode().equals(status.getLeader())) {
      for (var member : status.getMembersList()) {
        var at = member.getGrpcAddress();
        if (member.getLeader() && !at.isEmpty() && avoided.getOrDefault(at, now) - now <= 0) {
          target = at;
        }
      }
    }
    return target;
  }

  /** Chooses a node until it fails. */
  synchronized void use(String address) {
    target = address;
  }

  /** Notes a response: in a new term there may be a new leader, which has to be found out. */
  synchronized void answered(ResponseHeader header) {
    if (header.getTerm() > term) {
      term = header.getTerm();
      target = "";
    }
  }
}
