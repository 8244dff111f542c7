# Tests Sidekiq: queues, the schedule and its script, retries, the dead set, and two worker
# processes that requeue their unfinished jobs.

ENV["REDIS_URL"] = "redis://#{ARGV[1]}:#{ARGV[2]}"

require "json"
require_relative "jobs"
require "sidekiq/api"
require "sidekiq/scheduled"

$stdout.sync = true
JOBS = 200

def say(step, reply)
  puts JSON.generate(step: step, reply: reply)
end

def wait_for(what)
  3000.times { yield ? return : sleep(0.02) }
  abort "waited in vain for #{what}"
end

def noted(list)
  Sidekiq.redis { |redis| redis.lrange(list, 0, -1) }.map(&:to_i).sort
end

def queues
  Sidekiq::Queue.all.map { |queue| [queue.name, queue.size] }
end

def enqueue
  Sidekiq::Client.push_bulk("class" => Note, "args" => Array.new(JOBS) { |n| ["bulk", n] })
  urgent = Array.new(3) { |n| Note.set(queue: "urgent").perform_async("urgent", n) }
  say "withdrawn", Sidekiq::Queue.new("urgent").find_job(urgent[1]).delete
  say "queued", queues
end

# Several pollers run concurrently, and each due job must go to exactly one.
def schedule
  later = Note.perform_in(3600, "later", 1)
  JOBS.times { |n| Sidekiq::Client.push("class" => Note, "args" => ["due", n], "at" => n + 1) }
  say "scheduled", Sidekiq::ScheduledSet.new.size
  # Since Sidekiq 7, a poller takes its configuration as an argument.
  settings = Sidekiq.respond_to?(:default_configuration) ? [Sidekiq.default_configuration] : []
  Array.new(4) { Thread.new { Sidekiq::Scheduled::Enq.new(*settings).enqueue_jobs } }.each(&:join)
  say "polled", [Sidekiq::ScheduledSet.new.map(&:args), queues]
  Sidekiq::ScheduledSet.new.find_job(later).add_to_queue
end

def failure(name, set)
  wait_for(name) { set.size == 1 }
  say name, set.first.item.slice("class", "error_class", "error_message", "retry_count")
  set.first
end

def work
  wait_for("the workers") { Sidekiq::ProcessSet.new.size == 2 }
  say "workers", Sidekiq::ProcessSet.new.map { |process| [process["concurrency"], process["queues"]] }.sort
  { "urgent" => 2, "bulk" => JOBS, "due" => JOBS, "later" => 1 }.each do |list, count|
    wait_for(list) { noted(list).size >= count }
    say "worked: #{list}", noted(list)
  end
  Broken.perform_async
  failure("a retry", Sidekiq::RetrySet.new).add_to_queue
  failure("a dead job", Sidekiq::DeadSet.new)
  Endless.perform_async
  wait_for("the endless job") { noted("begun").any? }
end

enqueue
schedule
command = %w[sidekiq --require ./jobs.rb --queue urgent --queue default --timeout 1]
# Use one thread for the endless job, or another thread could fetch it when it is requeued.
workers = [%w[--concurrency 6], %w[--concurrency 1 --queue endless]].map { |more| spawn(*command, *more, out: File::NULL) }
begin
  work
ensure
  workers.each { |pid| Process.kill("TERM", pid) }
  Process.waitall
end
say "given back", Sidekiq::Queue.new("endless").map(&:klass)
stats = Sidekiq::Stats.new
say "left", [stats.scheduled_size, stats.retry_size, stats.dead_size]
puts '{"step":"done"}'
