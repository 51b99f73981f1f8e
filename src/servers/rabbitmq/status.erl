%% Returns the node's view of the cluster (`Status` in status.rs).
%% `rabbitmqctl cluster_status` is unsuitable: it blocks on a dead host until net_ticktime has passed.
Members = case {rabbit:is_running(), erlang:function_exported(rabbit_nodes, list_members, 0)} of
    {false, _} -> [];
    {true, true} -> rabbit_nodes:list_members();
    {true, false} -> rabbit_mnesia:cluster_nodes(all)
end,
Connected = [N || N <- Members, lists:member(N, [node() | nodes()])],
Running = [N || {N, {ok, true}} <- lists:zip(Connected, erpc:multicall(Connected, rabbit, is_running, [], 1500))],
%% Only Mnesia reports partitions.
Partitions = [P || {ok, [_ | _] = P} <- erpc:multicall(Running, rabbit_node_monitor, partitions, [], 500)],
#{
    version => list_to_binary(rabbit_misc:version()),
    members => Members,
    running => Running,
    is_partitioned => Partitions =/= [],
    expects_peers => Members =/= [] andalso rabbit_nodes:target_cluster_size_hint() > 1,
    started_ms => erlang:system_time(millisecond) - element(1, erlang:statistics(wall_clock))
}.
