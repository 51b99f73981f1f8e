%% Executes a plan (`Plan` in plan.rs) and returns its errors. It keeps running if the agent disconnects.
Await = fun Poll(IsDone, Seconds) ->
    case IsDone() of
        true -> ok;
        false when Seconds =< 0 -> {error, timeout};
        false -> timer:sleep(100), Poll(IsDone, Seconds - 0.1)
    end
end,
Lookup = fun(#{<<"vhost">> := VHost, <<"name">> := Name}) ->
    {ok, Q} = rabbit_amqqueue:lookup(rabbit_misc:r(VHost, queue, Name)),
    Q
end,
StreamNodes = fun(Group) -> maps:get(nodes, amqqueue:get_type_state(Lookup(Group))) end,
RaftLeader = fun
    (#{<<"kind">> := <<"coordinator">>, <<"leader">> := N}) -> {rabbit_stream_coordinator, binary_to_atom(N)};
    (#{<<"leader">> := N} = Group) -> {element(1, amqqueue:get_pid(Lookup(Group))), binary_to_atom(N)}
end,
Replicas = fun
    (#{<<"kind">> := <<"stream">>} = Group) -> StreamNodes(Group);
    (Group) -> {ok, Servers, _} = ra:members(RaftLeader(Group)), [N || {_, N} <- Servers]
end,

ChangeGroup = fun
    (<<"transfer">>, <<"stream">>, Group, Node) ->
        %% Some versions of RabbitMQ elect a new writer only when the current one stops.
        try rabbit_stream_coordinator:restart_stream(Lookup(Group), #{preferred_leader_node => Node}) of
            {ok, _} -> ok;
            Error -> Error
        catch error:undef -> ok
        end;
    (<<"transfer">>, _, Group, Node) ->
        {Name, _} = Leader = RaftLeader(Group),
        case ra:transfer_leadership(Leader, {Name, Node}) of
            already_leader -> ok;
            ok -> Await(fun() -> {ok, _, Current} = ra:members({Name, Node}), Current =/= Leader end, 10);
            Error -> Error
        end;
    (Action, <<"quorum_queue">>, #{<<"vhost">> := VHost, <<"name">> := Name} = Group, Node) ->
        %% Both calls trust the queue's record, which an interrupted change can leave out of date.
        erpc:call(element(2, RaftLeader(Group)), rabbit_quorum_queue, repair_amqqueue_nodes, [VHost, Name]),
        case Action of
            <<"add">> -> rabbit_quorum_queue:add_member(VHost, Name, Node, 30000);
            <<"delete">> -> rabbit_quorum_queue:delete_member(VHost, Name, Node)
        end;
    (<<"add">>, <<"stream">>, #{<<"vhost">> := VHost, <<"name">> := Name} = Group, Node) ->
        ok = rabbit_stream_queue:add_replica(VHost, Name, Node),
        Await(fun() -> lists:member(Node, StreamNodes(Group)) end, 10);
    (<<"delete">>, <<"stream">>, Group, Node) ->
        %% In 3.10, rabbit_stream_queue:delete_replica/3 refuses a node that is down.
        #{name := Id} = amqqueue:get_type_state(Lookup(Group)),
        {ok, ok, _} = rabbit_stream_coordinator:delete_replica(Id, Node),
        Await(fun() -> not lists:member(Node, StreamNodes(Group)) end, 10);
    (<<"add">>, <<"coordinator">>, Group, _) ->
        %% The coordinator otherwise looks for new nodes about once a minute.
        ra:cast_aux_command(RaftLeader(Group), maybe_resize_coordinator_cluster);
    (<<"delete">>, <<"coordinator">>, Group, Node) ->
        %% The same as forget_node/1, which 3.10 lacks and which does nothing on a node without a coordinator replica.
        {ok, _, _} = ra:remove_member(RaftLeader(Group), {rabbit_stream_coordinator, Node}),
        ok
end,

Stop = fun(Node) ->
    erpc:cast(Node, init, stop, []),
    Await(fun() -> not lists:member(Node, [node() | nodes()]) end, 90)
end,
ChangeNode = fun
    (<<"drain_and_stop">>, Node) ->
        ok = erpc:call(Node, rabbit_maintenance, drain, []),
        Stop(Node);
    (<<"confirm_stopped">>, Node) ->
        case lists:member(Node, nodes()) andalso rpc:call(Node, rabbit_boot_state, get, []) of
            false -> ok;
            {badrpc, nodedown} -> ok;
            %% Forgetting a node whose runtime is still up would reset its Khepri store.
            State when State =:= stopping; State =:= stopped -> Stop(Node);
            State -> {error, {node_is_starting_or_running, State}}
        end;
    (<<"forget">>, Node) ->
        _ = code:ensure_loaded(rabbit_db_cluster),
        case erlang:function_exported(rabbit_db_cluster, forget_member, 2) of
            true -> rabbit_db_cluster:forget_member(Node, false);
            false -> rabbit_mnesia:forget_cluster_node(Node, false)
        end
end,

Apply = fun
    (#{<<"action">> := Action, <<"node">> := Node, <<"group">> := #{<<"kind">> := Kind, <<"replicas">> := Expected} = Group}) ->
        case lists:sort([atom_to_binary(N) || N <- Replicas(Group)]) of
            Expected -> ChangeGroup(Action, Kind, Group, binary_to_atom(Node));
            _ -> {error, replicas_changed_since_planning}
        end;
    (#{<<"action">> := Action, <<"node">> := Node}) ->
        ChangeNode(Action, binary_to_atom(Node))
end,
%% The timeout exceeds the default net_ticktime, for which a call to a dead host can block.
Errors = fun({#{<<"description">> := Description}, Request}) ->
    case try erpc:receive_response(Request, 120000) catch _:{exception, Reason, _Stack} -> Reason; _:Reason -> Reason end of
        ok ->
            logger:notice("chronik-agent: ~ts: done", [Description]),
            [];
        Error ->
            Text = unicode:characters_to_binary(io_lib:format("cannot ~ts: ~0tP", [Description, Error, 12])),
            logger:warning("chronik-agent: ~ts", [Text]),
            [Text]
    end
end,
%% Batches bound the load on the metadata store.
RunPhase = fun
    Batches([]) -> [];
    Batches(Steps) ->
        {Batch, Rest} = lists:split(min(32, length(Steps)), Steps),
        Failed = lists:flatmap(Errors, [{Step, erpc:send_request(node(), erlang, apply, [Apply, [Step]])} || Step <- Batch]),
        Failed ++ Batches(Rest)
end,
%% The registered name is a lock that is released when this process exits.
try register(chronik_agent_plan, self()) of
    true -> lists:foldl(fun(Phase, []) -> RunPhase(Phase); (_, Failed) -> Failed end, [], Input)
catch error:badarg -> [<<"an earlier change is still in progress">>]
end.
