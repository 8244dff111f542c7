# The jobs that the Sidekiq workers run.

require "sidekiq"

# Debian's Sidekiq is older than its redis-rb, which would print a warning for each transaction.
Redis.silence_deprecations = true if defined?(Redis) && Redis.respond_to?(:silence_deprecations=)

class Note
  include Sidekiq::Worker

  def perform(list, value)
    Sidekiq.redis { |redis| redis.rpush(list, value) }
  end
end

class Broken
  include Sidekiq::Worker
  sidekiq_options retry: 1
  # The test program decides when.
  sidekiq_retry_in { 3600 }

  def perform
    raise ArgumentError, "out of stock"
  end
end

class Endless
  include Sidekiq::Worker
  sidekiq_options queue: "endless"

  def perform
    Note.new.perform("begun", 1)
    sleep
  end
end
