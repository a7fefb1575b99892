%% The cases of compat_suite by their ids. Each has its own topic, client and producers, and returns a description of the result.
-module(compat_cases).

-export([run/2]).

-define(SOON_MS, 20_000).
-define(SEND_MS, 3_000).
-define(POLL_MS, 50).
%% EMQX's connector uses the same interval.
-define(ROUTE_REFRESH_MS, 3_000).
-define(SENDS_AFTER_KILL, 200).

run("send/new-topic", Target) -> send_sync(start(Target, "new-topic", #{}));
run("send/async", Target) -> send_async(Target, "async", 1);
run("send/async-batch", Target) -> send_async(Target, "async-batch", 100);
run("send/by-key", Target) -> send_by_key(start(Target, "by-key", #{partitioner => key_dispatch}));
run("send/batch", Target) -> send_batch(start(Target, "batch", #{}));
run("failover/sends", Target) -> send_during_failover(start(Target, "failover", #{partitioner => key_dispatch}), Target);
run(_, _) -> fail("the suite has no such case", []).

%% --- sending ---

send_sync(F = #{producers := Producers}) ->
    Messages = messages(20),
    [expect_ok(rocketmq:send_sync(Producers, Message, ?SEND_MS)) || Message <- Messages],
    expect_stored(F, Messages),
    "20 sends, each stored whole with key and tag".

send_async(Target, Name, BatchSize) ->
    Case = self(),
    Callback = fun(Result, _Topic, Count) -> Case ! {answered, Result, Count} end,
    F = #{producers := Producers} = start(Target, Name, #{callback => Callback, batch_size => BatchSize}),
    Messages = messages(200),
    [ok = rocketmq:send(Producers, Message) || Message <- Messages],
    Answers = await_answers(200),
    expect_stored(F, Messages),
    io_lib:format("200 at once in ~b requests, each answered and stored once", [Answers]).

%% Waits for the replies to all messages, and returns the number of requests that they took.
await_answers(0) ->
    0;
await_answers(Missing) ->
    receive
        {answered, Result, Count} ->
            expect_ok(Result),
            1 + await_answers(Missing - Count)
    after ?SOON_MS ->
        fail("~b sends were not answered within ~b ms", [Missing, ?SOON_MS])
    end.

send_batch(F = #{producers := Producers}) ->
    Messages = messages(50),
    expect_ok(rocketmq:batch_send_sync(Producers, Messages, ?SEND_MS)),
    Stored = expect_stored(F, Messages),
    expect([{Body, Context} || {_, Body, Context} <- Stored] =:= Messages, "the batch's order changed", []),
    "50 messages in one send, each with its own key and tag".

send_by_key(F = #{producers := Producers}) ->
    Keys = [<<"one">>, <<"two">>, <<"three">>],
    Messages = [{integer_to_binary(N), #{key => Key}} || N <- lists:seq(1, 50), Key <- Keys],
    [expect_ok(rocketmq:send_sync(Producers, Message, ?SEND_MS)) || Message <- Messages],
    Stored = expect_stored(F, Messages),
    [begin
         Own = [{Queue, binary_to_integer(Body)} || {Queue, Body, #{key := K}} <- Stored, K =:= Key],
         Queues = lists:usort([Queue || {Queue, _} <- Own]),
         expect(length(Queues) =:= 1, "key ~ts went to the queues ~w", [Key, Queues]),
         expect([N || {_, N} <- Own] =:= lists:seq(1, 50), "key ~ts came out of order", [Key])
     end || Key <- Keys],
    "3 keys of 50 messages, each key in one queue and in order".

%% --- the leader is killed ---

%% Each key has a sender that repeats a message until it is acknowledged, and only then sends the next one.
send_during_failover(F = #{producers := Producers}, Target) ->
    Case = self(),
    Keys = [<<"one">>, <<"two">>, <<"three">>],
    Senders = [spawn_link(fun() -> send_in_order(Case, Producers, Key, 1, infinity, 0) end) || Key <- Keys],
    timer:sleep(1_000),
    kill_leader(Target),
    [Sender ! leader_killed || Sender <- Senders],
    Reports = [receive {Sender, Count, Wait} -> {Count, Wait} end || Sender <- Senders],
    Stored = read(F),
    [begin
         Own = [{Queue, binary_to_integer(Body)} || {Queue, Body, #{key := K}} <- Stored, K =:= Key],
         Lost = lists:seq(1, Count) -- [N || {_, N} <- Own],
         expect(Lost =:= [], "of key ~ts, these were acknowledged and lost: ~w", [Key, Lost]),
         %% A repeated send may be stored twice, but both copies are stored before the next message.
         expect(Own =:= lists:sort(Own), "key ~ts came out of order", [Key])
     end || {Key, {Count, _}} <- lists:zip(Keys, Reports)],
    {Counts, Waits} = lists:unzip(Reports),
    io_lib:format("~b sends of 3 keys, all stored and in order; the longest took ~b ms", [lists:sum(Counts), lists:max(Waits)]).

%% Sends the numbers from N to Last, and reports their count and the time of the slowest send.
send_in_order(Case, _Producers, _Key, N, Last, Wait) when N > Last ->
    Case ! {self(), Last, Wait};
send_in_order(Case, Producers, Key, N, Last, Wait) ->
    {Microseconds, ok} = timer:tc(fun() -> repeat_send(Producers, {integer_to_binary(N), #{key => Key}}) end),
    NewLast = receive leader_killed -> N + ?SENDS_AFTER_KILL after 10 -> Last end,
    send_in_order(Case, Producers, Key, N + 1, NewLast, max(Wait, Microseconds div 1_000)).

%% The client's calls throw an exception while the client has no connection or replaces its producers.
repeat_send(Producers, Message) ->
    try
        ok = rocketmq:send_sync(Producers, Message, ?SEND_MS)
    catch
        _:_ ->
            timer:sleep(?POLL_MS),
            repeat_send(Producers, Message)
    end.

kill_leader(#{kill := "-"}) ->
    fail("no command to kill the leader with", []);
kill_leader(#{kill := Command}) ->
    Output = os:cmd(Command ++ " && echo succeeded"),
    io:format("     ~ts", [Output]),
    expect(lists:suffix("succeeded\n", Output), "the leader was not killed: ~ts", [Output]).

%% --- topics, clients and messages ---

%% Starts a client and its producers. The first send creates the topic.
start(#{name_servers := NameServers, stamp := Stamp}, Name, Options) ->
    Client = list_to_atom("client-" ++ Name),
    Topic = list_to_binary(["t-erlang-", Name, "-", Stamp]),
    {ok, _} = rocketmq:ensure_supervised_client(Client, NameServers, #{}),
    {ok, Producers} = rocketmq:ensure_supervised_producers(Client, <<"p-", Topic/binary>>, Topic,
        Options#{name => list_to_atom("producers-" ++ Name), ref_topic_route_interval => ?ROUTE_REFRESH_MS}),
    #{client => Client, topic => Topic, producers => Producers}.

%% Returns test messages. Every third one has neither key nor tag, the others have both, and all bodies contain every byte.
messages(Count) ->
    Bytes = list_to_binary(lists:seq(0, 255)),
    [{<<(integer_to_binary(N))/binary, Bytes/binary>>, context(N)} || N <- lists:seq(1, Count)].

context(N) when N rem 3 =:= 0 -> #{};
context(N) -> #{key => <<"ключ-"/utf8, (integer_to_binary(N))/binary>>, tag => <<"tag-", (integer_to_binary(N))/binary>>}.

read(#{client := Client, topic := Topic}) -> compat_reader:read(Client, Topic).

%% Requires that the topic contains exactly these messages, and returns the stored ones.
expect_stored(F, Messages) ->
    Stored = await_stored(F, length(Messages), erlang:monotonic_time(millisecond) + ?SOON_MS),
    Found = [{Body, Context} || {_, Body, Context} <- Stored],
    expect(length(Found) =:= length(Messages), "~b messages of ~b are stored", [length(Found), length(Messages)]),
    Changed = Found -- Messages,
    expect(Changed =:= [], "~b messages are not stored as they were sent, such as ~0tP", [length(Changed), Changed, 20]),
    Stored.

await_stored(F, Count, Deadline) ->
    Stored = read(F),
    case length(Stored) >= Count orelse erlang:monotonic_time(millisecond) > Deadline of
        true ->
            Stored;
        false ->
            timer:sleep(?POLL_MS),
            await_stored(F, Count, Deadline)
    end.

expect_ok(Result) -> expect(Result =:= ok, "a send ended with ~0tP", [Result, 30]).

expect(true, _, _) -> ok;
expect(false, Format, Arguments) -> fail(Format, Arguments).

fail(Format, Arguments) -> exit({failed, io_lib:format(Format, Arguments)}).
