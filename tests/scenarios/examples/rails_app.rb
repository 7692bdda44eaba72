# A Rails application in production mode, with the code of docs/frameworks.md from the environment.
# Usage: rails_app.rb web HOST PORT | relay
require "rails"
require "action_controller/railtie"
require "active_record/railtie"

module Board
  class Application < Rails::Application
    config.load_defaults Rails::VERSION::STRING.to_f
    config.root = Dir.pwd
    config.eager_load = false
    config.logger = Logger.new($stderr, level: :warn)
    config.hosts << "app.example"
    config.force_ssl = true
  end
end
Rails.application.initialize!

class User < ActiveRecord::Base
  has_and_belongs_to_many :projects
end

class Project < ActiveRecord::Base
  has_and_belongs_to_many :users
end

eval(ENV.fetch("MANUAL_APP") + ENV.fetch("MANUAL_OUTBOX"))

class BoardController < ActionController::Base
  skip_forgery_protection

  def log_in
    session.update(user_id: params[:id], sid: SecureRandom.uuid)
  end

  def log_out
    Outbox.log_out(session[:user_id], session[:sid])
    reset_session
  end

  def say
    Project.find(1).with_lock do
      Outbox.emit("project:1", helpers.tag.li(params[:text]))
      raise ActiveRecord::Rollback if params[:text] == "rollback"
    end
  end

  def remove
    project = Project.find(1)
    project.with_lock do
      project.users.delete(User.find(params[:id]))
      Outbox.leave("project:1", params[:id].to_i)
    end
  end
end

Rails.application.routes.draw do
  get "/api/me", to: "me#show"
  %w[log_in log_out say remove].each { |action| post "/#{action}", to: "board##{action}" }
end

if ARGV[0] == "relay"
  # As `rails runner` does since Rails 7, which turns on the query cache.
  Rails.application.executor.wrap { eval(ENV.fetch("MANUAL_RELAY")) }
else
  ActiveRecord::Schema.define do
    create_table :users
    create_table :projects
    create_join_table :projects, :users
    eval(ENV.fetch("MANUAL_TABLE"))
  end
  Project.create!(users: [User.new, User.new])
  require "puma"
  require "puma/server"
  require "puma/events"
  server = Puma::Server.new(Rails.application)
  server.add_tcp_listener(ARGV[1], Integer(ARGV[2]))
  server.run.join
end
