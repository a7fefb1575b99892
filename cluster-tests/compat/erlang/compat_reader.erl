%% Reads all messages of a topic with its own pulls, as the Erlang client can only send.
-module(compat_reader).

-export([read/2]).

-define(PULL_MESSAGE, 11).
-define(PULL_FOUND, 0).
-define(PULL_NOT_FOUND, 19).
-define(PULL_RETRY_IMMEDIATELY, 20).
-define(PULL_OFFSET_MOVED, 21).
-define(SUBSCRIPTION_FLAG, 4).
-define(MESSAGE_MAGIC, 16#DAA320A7).
-define(TIMEOUT_MS, 5_000).

%% Returns {Queue, Body, Context} for each message, queue by queue in the order of their offsets. The context is a map with the
%% message's `key` and `tag`, which the client's calls accept too. The client finds the topic's route.
read(Client, Topic) ->
    case rocketmq_client:get_routeinfo_by_topic(Client, Topic) of
        {ok, {_, undefined}} ->
            []; % the name server does not know the topic yet
        {ok, {_, #{<<"brokerDatas">> := [#{<<"brokerAddrs">> := #{<<"0">> := Leader}}],
                   <<"queueDatas">> := [#{<<"readQueueNums">> := Queues}]}}} ->
            read_queues(Leader, Topic, Queues)
    end.

read_queues(Leader, Topic, Queues) ->
    [Host, Port] = string:split(binary_to_list(Leader), ":", trailing),
    %% RocketMQ's frames start with their length in four bytes, like those of `{packet, 4}`.
    {ok, Socket} = gen_tcp:connect(Host, list_to_integer(Port), [binary, {packet, 4}, {active, false}], ?TIMEOUT_MS),
    Messages = lists:flatmap(fun(Queue) -> read_queue(Socket, Topic, Queue, 0) end, lists:seq(0, Queues - 1)),
    ok = gen_tcp:close(Socket),
    Messages.

read_queue(Socket, Topic, Queue, Offset) ->
    Fields = #{consumerGroup => <<"compat-reader">>, topic => Topic, queueId => Queue, queueOffset => Offset, maxMsgNums => 32,
               sysFlag => ?SUBSCRIPTION_FLAG, commitOffset => 0, suspendTimeoutMillis => 0, subscription => <<"*">>,
               subVersion => 0, expressionType => <<"TAG">>},
    case call(Socket, ?PULL_MESSAGE, Fields) of
        {#{<<"code">> := ?PULL_FOUND}, Records} ->
            Messages = decode(Records, Topic, Queue, Offset),
            Messages ++ read_queue(Socket, Topic, Queue, Offset + length(Messages));
        {#{<<"code">> := Code}, _} when Code =:= ?PULL_NOT_FOUND; Code =:= ?PULL_RETRY_IMMEDIATELY; Code =:= ?PULL_OFFSET_MOVED ->
            []
    end.

call(Socket, Code, Fields) ->
    Header = jsone:encode(#{code => Code, language => <<"ERLANG">>, version => 401, opaque => 1, flag => 0,
                            extFields => maps:map(fun(_, Value) -> text(Value) end, Fields)}),
    ok = gen_tcp:send(Socket, [<<(byte_size(Header)):32>>, Header]),
    {ok, <<Size:32, Response:Size/binary, Body/binary>>} = gen_tcp:recv(Socket, 0, ?TIMEOUT_MS),
    {jsone:decode(Response), Body}.

text(Value) when is_integer(Value) -> integer_to_binary(Value);
text(Value) -> Value.

%% A corrupt record, or one with an unexpected offset, matches no clause.
decode(<<>>, _, _, _) ->
    [];
decode(<<_Size:32, ?MESSAGE_MAGIC:32, Checksum:32, Queue:32, _Flag:32, Offset:64, _PhysicalOffset:64, _SysFlag:32,
         _BornTime:64, _BornHost:8/binary, _StoreTime:64, _StoreHost:8/binary, _Reconsumed:32, _Prepared:64,
         BodySize:32, Body:BodySize/binary, TopicSize:8, Topic:TopicSize/binary,
         PropertiesSize:16, Properties:PropertiesSize/binary, Rest/binary>>, Topic, Queue, Offset) ->
    Checksum = erlang:crc32(Body) band 16#7FFFFFFF,
    [{Queue, Body, context(Properties)} | decode(Rest, Topic, Queue, Offset + 1)].

context(Properties) ->
    Pairs = [binary:split(Pair, <<1>>) || Pair <- binary:split(Properties, <<2>>, [global, trim_all])],
    maps:from_list([{key, Value} || [<<"KEYS">>, Value] <- Pairs] ++ [{tag, Value} || [<<"TAGS">>, Value] <- Pairs]).
