%% Runs the cases of scripts/compat/consumers that rocketmq-client-erl supports. This is the client of EMQX's connector, which is
%% used unmodified.
%%
%% The arguments are those of the other suites: name server addresses (separated by ";"), address of the leader, broker name, a
%% stamp that makes names unique, the file for the results, the command that kills the group's leader (or "-"), then the ids of
%% the cases to run. A result is a line of four fields with tabs between: id, ok or failed, milliseconds, detail. The exit code is
%% 0 if all cases succeed, 1 if one fails, and 2 if the suite cannot run.
-module(compat_suite).

-export([main/0]).

-define(CASE_MS_MAX, 150_000).

main() ->
    %% The script shows lines that begin with spaces, so the client's log entries take one line each.
    ok = logger:update_formatter_config(default, #{legacy_header => false, single_line => true}),
    halt(run(init:get_plain_arguments())).

run([NameServers, _Leader, _BrokerName, Stamp, Results, Kill | Ids]) when Ids =/= [] ->
    {ok, _} = application:ensure_all_started(rocketmq),
    {ok, File} = file:open(Results, [write, {encoding, utf8}]),
    Target = #{name_servers => [address(A) || A <- string:lexemes(NameServers, ";")], stamp => Stamp, kill => Kill},
    Running = maps:from_list([{start_case(Id, Target), Id} || Id <- Ids]),
    Failures = collect(Running, File, erlang:monotonic_time(millisecond), 0),
    ok = file:close(File),
    min(Failures, 1);
run(_) ->
    io:format(standard_error, "usage: NAMESRV LEADER BROKER_NAME STAMP RESULTS KILL_LEADER_COMMAND|- CASE...~n", []),
    2.

address(Text) ->
    [Host, Port] = string:split(Text, ":", trailing),
    {Host, list_to_integer(Port)}.

%% Starts a process for a case. Its exit reason is the result of the case.
start_case(Id, Target) ->
    {_, Monitor} = spawn_monitor(fun() -> exit({ok, compat_cases:run(Id, Target)}) end),
    Monitor.

%% Reports each case when it ends, and returns the number of failed cases.
collect(Running, _File, _Start, Failures) when map_size(Running) =:= 0 ->
    Failures;
collect(Running, File, Start, Failures) ->
    receive
        {'DOWN', Monitor, process, _, Outcome} when is_map_key(Monitor, Running) ->
            {Id, Rest} = maps:take(Monitor, Running),
            collect(Rest, File, Start, Failures + report(File, Id, Outcome, elapsed(Start)))
    after max(0, ?CASE_MS_MAX - elapsed(Start)) ->
        Late = {failed, io_lib:format("stopped after ~b ms", [?CASE_MS_MAX])},
        Failures + lists:sum([report(File, Id, Late, elapsed(Start)) || Id <- maps:values(Running)])
    end.

elapsed(Start) -> erlang:monotonic_time(millisecond) - Start.

%% Writes the result of a case. Returns 1 for a failure, and 0 otherwise.
report(File, Id, {ok, Detail}, Elapsed) ->
    write(File, Id, "ok", "ok  ", Detail, Elapsed),
    0;
report(File, Id, {failed, Detail}, Elapsed) ->
    write(File, Id, "failed", "FAIL", Detail, Elapsed),
    1;
report(File, Id, Crash, Elapsed) ->
    report(File, Id, {failed, io_lib:format("~0tP", [Crash, 30])}, Elapsed).

write(File, Id, Status, Mark, Detail, Elapsed) ->
    Line = lists:join(" ", string:lexemes(unicode:characters_to_list(Detail), " \t\n")),
    io:format(File, "~ts\t~ts\t~b\t~ts~n", [Id, Status, Elapsed, Line]),
    io:format("~ts ~ts: ~ts (~b ms)~n", [Mark, Id, Line, Elapsed]).
