%% Returns the resource alarms of all connected nodes, as pairs of resource and node.
[[Resource, N] || {{resource_limit, Resource, N}, _} <- rabbit_alarm:get_alarms(), lists:member(N, [node() | nodes()])].
