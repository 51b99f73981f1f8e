%% Returns the replicas of every queue in every virtual host (`Inventory` in replica_placement.rs). Changes nothing.
#{<<"running">> := RunningNames} = Input,
Running = [binary_to_atom(N) || N <- RunningNames],
Deadline = erlang:monotonic_time(millisecond) + 2500,
TimeLeft = fun() -> max(0, Deadline - erlang:monotonic_time(millisecond)) end,

%% A replica is in sync if it soon reaches the position that its leader had when the check began.
InSync = fun Poll(Nodes, HasCaughtUp, Tries) ->
    {Done, Behind} = lists:partition(HasCaughtUp, Nodes),
    case Behind =/= [] andalso Tries > 0 andalso TimeLeft() > 1000 of
        true -> timer:sleep(100), Done ++ Poll(Behind, HasCaughtUp, Tries - 1);
        false -> Done
    end
end,
Live = fun(Nodes) -> Nodes -- (Nodes -- Running) end,
%% The index counts only if the member follows this leader. A leader that was cut off keeps its role and its old members
%% until another member contacts it, and the others may have gone further without it.
Applied = fun(Server, Leader) ->
    case ra:local_query(Server, {erlang, is_list, []}, TimeLeft() div 2) of
        {ok, {{Index, _Term}, _}, Leader} -> Index;
        _ -> -1
    end
end,
%% Before 3.13, every member votes. The call runs on the member's node, which may be older than this one.
Votes = fun(Server) ->
    try maps:get(membership, ra:key_metrics(Server), voter) =:= voter
    catch error:undef -> true; error:{exception, undef, _} -> true
    end
end,
CheckRaft = fun(Name, Nodes) ->
    {ok, Servers, {_, LeaderNode} = Leader} = ra:members([{Name, N} || N <- Live(Nodes)], TimeLeft()),
    Members = [N || {_, N} <- Servers],
    Goal = Applied(Leader, Leader),
    true = Goal >= 0,
    HasCaughtUp = fun(N) -> N =:= LeaderNode orelse (Applied({Name, N}, Leader) >= Goal andalso Votes({Name, N})) end,
    Current = InSync(Live(Members), HasCaughtUp, 10),

    %% A leader that no majority follows serves nothing, and its own replica may be outdated.
    IsMajority = fun(Some) -> 2 * length(Some) > length(Members) end,
    Follows = fun(N) -> Applied({Name, N}, Leader) >= 0 end,
    IsServed = IsMajority(Current) orelse IsMajority(lists:filter(Follows, Live(Members))),
    #{leader => LeaderNode, replicas => Members, in_sync => [N || IsServed, N <- Current]}
end,
CheckStream = fun(Writer, Nodes) ->
    true = lists:member(node(Writer), Running),
    Offset = fun(N) -> element(1, maps:get(N, osiris_writer:query_replication_state(Writer))) end,
    Goal = Offset(node(Writer)),
    #{leader => node(Writer), in_sync => InSync(Live(Nodes), fun(N) -> Offset(N) >= Goal end, 10)}
end,

Describe = fun(Kind, Q, Nodes) ->
    {resource, VHost, queue, Name} = amqqueue:get_name(Q),
    #{kind => Kind, vhost => VHost, name => Name, replicas => Nodes, in_sync => []}
end,
%% Since 4.3, a quorum queue's nodes can be the keys of a map.
NodesOf = fun(Q) ->
    case amqqueue:get_type_state(Q) of
        #{nodes := Nodes} when is_map(Nodes) -> maps:keys(Nodes);
        #{nodes := Nodes} -> Nodes
    end
end,
Size = fun(Q, Policy, Arguments) ->
    Declared = [V || A <- Arguments, {_, V} <- [rabbit_misc:table_lookup(amqqueue:get_arguments(Q), A)]],
    hd([V || V <- [rabbit_policy:get(Policy, Q) | Declared], is_integer(V), V > 0] ++ [null])
end,
QuorumQueues = [
    {(Describe(quorum_queue, Q, Nodes))#{
        size => Size(Q, <<"target-group-size">>, [<<"x-quorum-target-group-size">>, <<"x-quorum-initial-group-size">>])
    }, CheckRaft, [element(1, amqqueue:get_pid(Q)), Nodes]}
 || Q <- rabbit_amqqueue:list_by_type(quorum), Nodes <- [NodesOf(Q)]
],
Streams = [
    {(Describe(stream, Q, Nodes))#{size => Size(Q, <<"initial-cluster-size">>, [<<"x-initial-cluster-size">>])},
        CheckStream, [amqqueue:get_pid(Q), Nodes]}
 || Q <- rabbit_amqqueue:list_by_type(stream), Nodes <- [NodesOf(Q)]
],
%% The coordinator starts with the first stream and outlives the last one.
Coordinators = lists:zip(Running, erpc:multicall(Running, erlang, whereis, [rabbit_stream_coordinator], 1000)),
CoordinatorNodes = [N || {N, {ok, Pid}} <- Coordinators, is_pid(Pid)],
Coordinator = [
    {#{kind => coordinator, vhost => <<>>, name => <<>>, replicas => CoordinatorNodes, in_sync => []},
        CheckRaft, [rabbit_stream_coordinator, CoordinatorNodes]}
 || Streams =/= [] orelse CoordinatorNodes =/= []
],
%% Mirroring was removed in 4.0.
IsMirrored = fun(Q) ->
    erlang:function_exported(amqqueue, get_sync_slave_pids, 1) andalso is_list(amqqueue:get_sync_slave_pids(Q))
        andalso Live([node(Pid) || Pid <- amqqueue:get_sync_slave_pids(Q)]) =/= []
end,
ClassicQueues = [
    (Describe(classic_queue, Q, Nodes))#{in_sync => Live(Nodes)}
 || Q <- rabbit_amqqueue:list_by_type(classic), amqqueue:is_durable(Q),
    not is_pid(amqqueue:get_exclusive_owner(Q)), not IsMirrored(Q), Nodes <- [[amqqueue:qnode(Q)]]
],

%% The checks run concurrently, so that one stuck queue does not hide the state of the others.
Requests = [
    {Group, erpc:send_request(node(), erlang, apply, [Check, Arguments])}
 || {Group, Check, Arguments} <- Coordinator ++ QuorumQueues ++ Streams
],
Checked = [
    try maps:merge(Group, erpc:receive_response(Request, TimeLeft()))
    catch _:Reason ->
        Cause = case Reason of {exception, Inner, _Stack} -> Inner; _ -> Reason end,
        Group#{error => unicode:characters_to_binary(io_lib:format("~0tP", [Cause, 8]))}
    end
 || {Group, Request} <- Requests
],
#{
    available => rabbit_maintenance:filter_out_drained_nodes_local_read(Running),
    default_quorum_size => application:get_env(rabbit, quorum_cluster_size, 3),
    groups => Checked ++ ClassicQueues
}.
