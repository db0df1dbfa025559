package io.redan.client;

import java.util.Iterator;
import java.util.List;
import java.util.NoSuchElementException;
import java.util.concurrent.CompletableFuture;
import java.util.function.Function;
import java.util.stream.Stream;
import java.util.stream.StreamSupport;

/**
 * The items of all pages, which are fetched as the iterator advances. Each iterator starts from the
 * beginning.
 */
public final class Pages<T> implements Iterable<T> {
  private final long limit;
  private final Function<String, CompletableFuture<Page<T>>> ask;

  Pages(Function<String, CompletableFuture<Page<T>>> ask) {
    this(0, ask);
  }

  /** Stops after the given number of items; 0 means no limit. */
  Pages(long limit, Function<String, CompletableFuture<Page<T>>> ask) {
    this.limit = limit == 0 ? Long.MAX_VALUE : limit;
    this.ask = ask;
  }

  @Override
  public Iterator<T> iterator() {
    return new Iterator<>() {
      private Page<T> page = new Page<>(List.of(), Page.FIRST);
      private boolean hasBegun;
      private int at;
      private long count;

      @Override
      public boolean hasNext() {
        if (count == limit) {
          return false;
        }
        while (at == page.items().size() && !(hasBegun && page.isLast())) {
          page = Waiting.on(ask.apply(page.next()));
          hasBegun = true;
          at = 0;
        }
        return at < page.items().size();
      }

      @Override
      public T next() {
        if (!hasNext()) {
          throw new NoSuchElementException();
        }
        count++;
        return page.items().get(at++);
      }
    };
  }

  /** Returns the items as a stream. */
  public Stream<T> stream() {
    return StreamSupport.stream(spliterator(), false);
  }
}
