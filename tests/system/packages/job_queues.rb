# Sidekiq: lists for queues and a sorted set for scheduled jobs, with its own worker process, which loads this file too.
# Started with the host and the port of a node. Says `round` after each round and works until its standard input ends;
# then every job must have been done, and none twice.
require 'sidekiq'

Redis.silence_deprecations = true
WAIT_SECONDS = 120

class Note
  include Sidekiq::Worker

  def perform(number)
    Sidekiq.redis { |redis| redis.hincrby('done:sidekiq', number, 1) }
  end
end

def wait_until_done(numbers)
  deadline = Time.now + WAIT_SECONDS
  until (missing = numbers - Sidekiq.redis { |redis| redis.hkeys('done:sidekiq') }.map(&:to_i)).empty?
    abort "Sidekiq: #{missing.size} jobs are lost" if Time.now > deadline
    sleep 0.02
  end
end

if Sidekiq.server?
  Sidekiq.options[:poll_interval_average] = 0.2
  # The worker ends with the program that started it, however that ends.
  Thread.new { $stdin.read && exit!(0) }
else
  $stdout.sync = true
  ENV['REDIS_URL'] = "redis://#{ARGV[0]}:#{ARGV[1]}/0"
  worker = IO.popen(['sidekiq', '--require', File.expand_path(__FILE__), '--concurrency', '2', { out: File::NULL }], 'w')
  told = Thread.new { $stdin.read }
  taken = 0
  while told.alive?
    Note.perform_async(taken)
    Note.perform_in(0.1, taken + 1)
    wait_until_done([taken])
    taken += 2
    puts 'round'
  end
  wait_until_done((0...taken).to_a)
  again = Sidekiq.redis { |redis| redis.hvals('done:sidekiq') }.count { |count| count != '1' }
  abort "#{again} jobs were done more than once" if again > 0
  puts "Sidekiq #{Sidekiq::VERSION}: #{taken} jobs taken and done, #{again} more than once"
  worker.close
end
