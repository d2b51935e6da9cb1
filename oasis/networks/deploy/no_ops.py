"""Remove the nodes of a traced graph that pass their input on unchanged.

Every `.to()` and `.float()` is traced as a Cast. Converters to float16 leave its type as it is, which makes the graph
invalid, and such nodes keep runtimes from fusing their neighbours.
"""

from collections.abc import Iterator
from typing import Any


def remove_no_ops(model: Any) -> None:
    """Remove Identity nodes, and Casts to the type that their input has, from an ONNX model, in place."""
    graph, types = model.graph, _element_types(model)
    outputs = {value.name for value in graph.output}
    fixed = outputs | {value.name for value in (*graph.input, *graph.initializer)}
    renamed, removed = dict[str, str](), list[int]()

    def resolved(name: str) -> str:
        return resolved(renamed[name]) if name in renamed else name

    for index, node in enumerate(graph.node):
        if not _is_no_op(node, types):
            continue
        source, result = resolved(node.input[0]), node.output[0]
        if result not in outputs:
            renamed[result] = source
        elif source not in fixed:  # the node that computes an output takes over its name
            renamed[source] = result
        else:
            continue
        removed.append(index)
    for index in reversed(removed):
        del graph.node[index]
    for node in _all_nodes(graph):
        node.input[:], node.output[:] = list(map(resolved, node.input)), list(map(resolved, node.output))


def _is_no_op(node: Any, types: dict[str, int]) -> bool:
    if node.op_type == "Cast":
        return any(item.name == "to" and item.i == types.get(node.input[0]) for item in node.attribute)
    return bool(node.op_type == "Identity")


def _element_types(model: Any) -> dict[str, int]:
    """Infer the type of every value, on a copy of the graph without its weights."""
    from onnx import helper, shape_inference

    graph = model.graph
    weights = [helper.make_tensor_value_info(item.name, item.data_type, item.dims) for item in graph.initializer]
    outline = helper.make_graph(graph.node, graph.name, [*graph.input, *weights], graph.output)
    typed = shape_inference.infer_shapes(helper.make_model(outline, opset_imports=model.opset_import)).graph
    return {value.name: value.type.tensor_type.elem_type for value in (*typed.input, *typed.value_info, *typed.output)}


def _all_nodes(graph: Any) -> Iterator[Any]:
    """Yield the nodes of a graph, and of the branches and loops within it, which may read its values."""
    for node in graph.node:
        yield node
        for item in node.attribute:
            yield from _all_nodes(item.g)
