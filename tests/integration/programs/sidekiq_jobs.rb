# Sidekiq jobs on the server at PROGRAM_PORT. Each run appends a line to PROGRAM_RECORD.
#
# Run as a program, this file sends jobs until its standard input closes, and prints the lines that
# they must record.
require "io/wait"
require "sidekiq"

Redis.silence_deprecations = true if defined?(Redis) && Redis.respond_to?(:silence_deprecations=)
connection = {url: "redis://127.0.0.1:#{ENV.fetch("PROGRAM_PORT")}/0"}
Sidekiq.configure_client { |config| config.redis = connection }
Sidekiq.configure_server do |config|
  config.redis = connection
  config.logger.level = Logger::WARN
  (config.respond_to?(:[]=) ? config : config.options)[:poll_interval_average] = 0.1
end

def record(line)
  File.write(ENV.fetch("PROGRAM_RECORD"), "#{line}\n", mode: "a")
end

class Plain
  include Sidekiq::Worker

  def perform(number) = record("plain #{number}")
end

class Scheduled
  include Sidekiq::Worker
  sidekiq_options queue: "low"

  def perform(number, due) = record("scheduled #{number}#{" early" if Time.now.to_f < due}")
end

# Fails once, then succeeds.
class Flaky
  include Sidekiq::Worker
  sidekiq_options queue: "mail", retry: 1
  sidekiq_retry_in { 1 }

  def perform(number)
    tries = Sidekiq.redis { |redis| redis.hincrby("tries", number.to_s, 1) }
    record("flaky #{number} try #{tries}")
    raise "planned" if tries == 1
  end
end

# Ends in the dead set.
class Doomed
  include Sidekiq::Worker
  sidekiq_options queue: "mail", retry: 0

  def perform(number)
    record("doomed #{number}")
    raise "planned"
  end
end

if $PROGRAM_NAME == __FILE__
  0.step do |number|
    break if $stdin.wait_readable(0.005)

    Plain.perform_async(number)
    puts "plain #{number}"
    if number % 3 == 0
      due = Time.now.to_f + 0.2
      Scheduled.perform_at(due, number, due)
      puts "scheduled #{number}"
    end
    if number % 10 == 0
      Flaky.perform_async(number)
      puts "flaky #{number} try 1", "flaky #{number} try 2"
    end
    if number % 50 == 0
      Doomed.perform_async(number)
      puts "doomed #{number}"
    end
  end
end
