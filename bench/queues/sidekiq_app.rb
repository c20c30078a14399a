require "sidekiq"
$stdout.sync = true
Redis.silence_deprecations = true if defined?(Redis) && Redis.respond_to?(:silence_deprecations=)
Sidekiq.logger.level = Logger::WARN

class Job
  include Sidekiq::Worker

  def perform
    $stdout.write("done\n")
  end
end

if $PROGRAM_NAME == __FILE__
  queues = %w[critical default low]
  Integer(ARGV[0]).times { |number| Job.set(queue: queues[number % 3]).perform_async }
end
