"""What GPU runtimes ask of an ONNX file, checked on its graph."""

import numpy as np
import onnx
from onnx import TensorProto, numpy_helper


def operators(content):
    """Return the types of a file's nodes, without its constants."""
    return [node.op_type for node in onnx.load_from_string(content).graph.node if node.op_type != "Constant"]


def kernels(session, shape):
    """Return the `layerType` and `runtimePrecision` of each kernel that OpenVINO runs for an input shape."""
    graph = session._request((tuple(shape),)).get_compiled_model().get_runtime_model()
    keys = ("layerType", "runtimePrecision")
    return [{key: str(node.get_rt_info()[key].value) for key in keys} for node in graph.get_ordered_ops()]


def _constants(graph):
    values = {node.output[0]: node.attribute[0].t for node in graph.node if node.op_type == "Constant"}
    return values | {tensor.name: tensor for tensor in graph.initializer}


def check_float16(content):
    """Give all float32 values half the bits, as vs-mlrt's converter does, and check that the types still agree.

    Like that converter, this leaves the target of a Cast as it is, and the scales of a Resize in float32.
    """
    model = onnx.shape_inference.infer_shapes(onnx.load_from_string(content))
    graph = model.graph
    kept = {name for node in graph.node if node.op_type == "Resize" for name in node.input[1:]}
    tensors = [(node.output[0], item.t) for node in graph.node for item in node.attribute]
    for name, tensor in (*tensors, *((tensor.name, tensor) for tensor in graph.initializer)):
        if tensor.data_type == TensorProto.FLOAT and name not in kept:
            tensor.CopyFrom(numpy_helper.from_array(numpy_helper.to_array(tensor).astype(np.float16), tensor.name))
    for value in (*graph.input, *graph.value_info, *graph.output):
        if value.type.tensor_type.elem_type == TensorProto.FLOAT and value.name not in kept:
            value.type.tensor_type.elem_type = TensorProto.FLOAT16
    onnx.checker.check_model(model, full_check=True)


def check_tensorrt_int8(content):
    """Assert signed inputs with one scale, weights with one for each output channel, no offsets, and a float bias."""
    onnx.checker.check_model(content, full_check=True)
    graph = onnx.load_from_string(content).graph
    constants = {name: numpy_helper.to_array(tensor) for name, tensor in _constants(graph).items()}
    readers = {name: node for node in graph.node for name in node.input}
    nodes = [node for node in graph.node if node.op_type in ("QuantizeLinear", "DequantizeLinear")]
    assert nodes
    for node in nodes:
        scale, zero_points = constants[node.input[1]], [constants[name] for name in node.input[2:]]
        assert scale.dtype == np.float32 and (scale > 0).all()
        assert all(zero.dtype == np.int8 and not zero.any() for zero in zero_points)
        if (weight := constants.get(node.input[0])) is None:
            assert scale.ndim == 0 and zero_points  # without one, the type would be uint8
            continue
        layer = readers[node.output[0]]
        axis = int(layer.op_type == "ConvTranspose")
        assert weight.dtype == np.int8 and scale.shape == (weight.shape[axis],) and node.attribute[0].i == axis
        assert all(constants[bias].dtype == np.float32 for bias in layer.input[2:])
