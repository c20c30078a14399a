"""cjson.decode_array_with_array_mt, against Redis 8."""

import pytest

pytestmark = pytest.mark.usefixtures("ours_only")
SCRIPTS = """
return tostring(cjson.decode_array_with_array_mt())
return cjson.encode(cjson.decode('[[], {}]'))
return cjson.encode(setmetatable({}, {__is_cjson_array = true}))
return cjson.encode(setmetatable({}, {__is_cjson_array = false}))
return cjson.encode(setmetatable({5, a = 1, [100] = 7}, {__is_cjson_array = 1}))
return cjson.encode({1, setmetatable({}, setmetatable({}, {__index = function() return 1 end}))})
return tostring(cjson.decode_array_with_array_mt(true))
return {tostring(cjson.decode_invalid_numbers()), tostring(cjson.decode_invalid_numbers(false))}
return cjson.encode(cjson.decode('[[], {}, {"a": []}, [1, [2]]]'))
return cjson.decode('[1, [2], []]')
local list = cjson.decode('[1]') table.remove(list) return cjson.encode(list)
local list = cjson.decode('[]') table.insert(list, 'x') return cjson.encode(list)
return cjson.encode(setmetatable(cjson.decode('[]'), nil))
return cjson.encode(getmetatable(cjson.decode('[]')).__is_cjson_array)
return {next(getmetatable(cjson.decode('[]')))}
getmetatable(cjson.decode('[]')).__is_cjson_array = false
rawset(getmetatable(cjson.decode('[]')), 'x', 1)
return cjson.encode(cjson.new().decode('[]'))
for _ = 1, 100 do cjson.new().decode_array_with_array_mt('on') end
return cjson.decode_array_with_array_mt('x')
return cjson.decode_array_with_array_mt(true, true)
cjson.decode_array_with_array_mt('off') return cjson.encode(cjson.decode('[]'))
"""


def test_marked_arrays_stay_arrays(shardis, redis8):
    with shardis.client() as ours, redis8.client() as theirs:
        try:
            for number, script in enumerate(SCRIPTS.strip().splitlines()):
                call = "EVAL", script, 1, f"key {number}"  # the setting holds on every shard
                assert ours.call(*call) == theirs.call(*call), script
        finally:
            for client in ours, theirs:
                client.call("SCRIPT", "FLUSH")
