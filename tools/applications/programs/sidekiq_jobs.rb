# Sidekiq, which reads REDIS_URL by itself. It keeps no results, but counts its jobs.
require "sidekiq"
require "sidekiq/api"

HAS_DETOURS = File.exist?("detours")

def note(name, number)
  File.write(name, "#{number} #{ENV["INSTANCE"]} #{Time.now.to_f}\n", mode: "a")
end

class Run
  include Sidekiq::Worker

  def perform(number)
    if HAS_DETOURS && number % 10 == 0 && !File.exist?("failed-#{number}")
      File.write("failed-#{number}", "")
      raise "the first try fails"
    end
    note("runs.txt", number)
  end
end

if $PROGRAM_NAME == __FILE__
  sent = 0
  until sent == ENV["JOBS"].to_i || File.exist?("enough")
    number = ENV["FIRST"].to_i + sent
    HAS_DETOURS && number % 10 == 1 ? Run.perform_in(1, number) : Run.perform_async(number)
    note("sent.txt", number)
    sent += 1
    sleep ENV["PAUSE_SECONDS"].to_f
  end
  sleep 0.5 until Sidekiq::Stats.new.processed >= sent
  abort "Some jobs have failed." unless Sidekiq::Stats.new.failed.zero?
end
