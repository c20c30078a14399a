-- Moves staged keys into their databases in one atomic step, resolves the conflicts, and
-- appends the receipt (receipts.py) unless job.receipts is false.
--
-- ARGV[1] is the job in JSON, and ARGV[2] the prefix for values that lose a conflict. With further
-- arguments, only the keys that they name move. Returns nil, with nothing changed, if there are
-- too many keys. Otherwise it returns the fields of staging.Committed.
--
-- A script that fails is not rolled back, so every check comes before the first write.

local job, prefix, call = cjson.decode(ARGV[1]), ARGV[2], redis.call
local is_batch = #ARGV > 2
local CHUNK = 500
local OVERLAP_STARTS_MAX, OVERLAP_ENTRIES, SEARCHED_MAX = 4, 8, 1000000
local merged, copied, unmerged, renamed, dropped, failures = 0, 0, 0, 0, {}, {}
local excerpts, exceptions = {}, nil
local selected

local function on(db, ...)
  if db ~= selected then
    call('SELECT', db)
    selected = db
  end
  return call(...)
end

-- Many servers disable KEYS.
local function names_in(db)
  local names, cursor = {}, '0'
  repeat
    local page = on(db, 'SCAN', cursor, 'COUNT', 10000)
    for _, name in ipairs(page[2]) do names[#names + 1] = name end
    cursor = page[1]
  until cursor == '0'
  return names
end

local function in_chunks(items, action)
  for at = 1, #items, CHUNK do
    action({unpack(items, at, math.min(at + CHUNK - 1, #items))})
  end
end

local function fields_of(flat)
  local fields = {}
  for at = 1, #flat, 2 do fields[flat[at]] = flat[at + 1] end
  return fields
end

-- Merges share a budget, which bounds how long the server is blocked.
local function afford(db, key, count)
  local size = on(db, 'MEMORY', 'USAGE', key)
  if count > job.elements or size > job.bytes then return false end
  job.elements, job.bytes = job.elements - count, job.bytes - size
  return true
end

local function is_free(old, new, name)
  return prefix ~= '' and on(old, 'EXISTS', name) + on(new, 'EXISTS', name) == 0
end

local function set_aside(old, new, key, command)
  return is_free(old, new, prefix .. key) and on(old, command, key, prefix .. key) == 1
end

-- Each merge adds the value in database `from` to the one in `to`. The backup's is in `old`.
-- It returns false if it is impossible, and 'partly' if a value of the backup is lost.
local merges = {}

-- Returns whether the current list has the backup's first or last entries in a row, as one that
-- was never lost. The row may be cut short by the end of the list, where consumers remove entries.
local function overlaps(key, old, new)
  for _, step in ipairs({1, -1}) do
    local edge = step == 1 and 0 or -1
    local entry = on(old, 'LINDEX', key, edge)
    local starts = on(new, 'LPOS', key, entry, 'COUNT', OVERLAP_STARTS_MAX, 'MAXLEN', SEARCHED_MAX)
    for _, start in ipairs(starts) do
      local is_same = true
      for at = step, step * OVERLAP_ENTRIES, step do
        local was = on(old, 'LINDEX', key, edge + at)
        local is = start + at >= 0 and on(new, 'LINDEX', key, start + at)
        is_same = not was or not is or was == is
        if not was or was ~= is then break end
      end
      if is_same then return true end
    end
  end
  return false
end

function merges.list(key, from, to, old)
  if overlaps(key, old, from == old and to or from) then return false end
  local items = on(from, 'LRANGE', key, 0, -1)
  if from == old then
    for at = 1, math.floor(#items / 2) do
      items[at], items[#items + 1 - at] = items[#items + 1 - at], items[at]
    end
  end
  local push = from == old and 'LPUSH' or 'RPUSH'
  in_chunks(items, function(chunk) on(to, push, key, unpack(chunk)) end)
  return true
end

function merges.set(key, from, to)
  in_chunks(on(from, 'SMEMBERS', key), function(chunk) on(to, 'SADD', key, unpack(chunk)) end)
  return true
end

-- For hashes and sorted sets. The current values win. `put` writes the given names to a key, and
-- takes their TTLs from `key` in database `source`.
local function merge_pairs(key, from, to, old, flat, get, length, put)
  local names, values, wanted, result = {}, fields_of(flat), {}, true
  local differing, theirs = {}, {}
  for at = 1, #flat, 2 do names[#names + 1] = flat[at] end
  in_chunks(names, function(chunk)
    for at, other in ipairs(on(to, get, key, unpack(chunk))) do
      if other and other ~= values[chunk[at]] then
        result, differing[#differing + 1], theirs[chunk[at]] = 'partly', chunk[at], other
      end
      if not other or from ~= old then wanted[#wanted + 1] = chunk[at] end
    end
  end)
  if result == 'partly' and prefix ~= '' then
    if from == old or afford(old, key, on(old, length, key)) then
      if set_aside(old, from == old and to or from, key, 'COPY') then result = 'copied' end
    elseif is_free(old, from, prefix .. key) then -- too large to copy, so save only what differs
      in_chunks(differing, function(chunk) put(old, prefix .. key, chunk, theirs, old) end)
      local deadline = on(old, 'PEXPIRETIME', key)
      if deadline > 0 then on(old, 'PEXPIREAT', prefix .. key, deadline) end
      result, excerpts[#excerpts + 1] = 'copied', prefix .. key
    else
      return false
    end
  end
  in_chunks(wanted, function(chunk) put(to, key, chunk, values, from) end)
  return result
end

function merges.hash(key, from, to, old)
  local flat = on(from, 'HGETALL', key)
  local function put(db, target, names, values, source)
    local words = {}
    for at, name in ipairs(names) do words[2 * at - 1], words[2 * at] = name, values[name] end
    on(db, 'HSET', target, unpack(words))
    local ok, deadlines = pcall(on, source, 'HPEXPIRETIME', key, 'FIELDS', #names, unpack(names))
    for at, deadline in ipairs(ok and deadlines or {}) do
      if deadline > 0 then on(db, 'HPEXPIREAT', target, deadline, 'FIELDS', 1, names[at]) end
    end
  end
  return merge_pairs(key, from, to, old, flat, 'HMGET', 'HLEN', put)
end

function merges.zset(key, from, to, old)
  local flat = on(from, 'ZRANGE', key, 0, -1, 'WITHSCORES')
  return merge_pairs(key, from, to, old, flat, 'ZMSCORE', 'ZCARD', function(db, target, names, scores)
    local words = {}
    for at, name in ipairs(names) do words[2 * at - 1], words[2 * at] = scores[name], name end
    on(db, 'ZADD', target, unpack(words))
  end)
end

-- XADD fails, and with it the merge, unless the current entries are all later than the backup's.
-- A group has one position, so it cannot get the backup's entries and skip later ones it has read.
function merges.stream(key, new, old)
  local groups = on(new, 'XINFO', 'GROUPS', key)
  for at, flat in ipairs(groups) do
    groups[at] = fields_of(flat)
    if groups[at]['last-delivered-id'] ~= '0-0' or groups[at].pending > 0 then return false end
  end
  local function last_id(db)
    return fields_of(on(db, 'XINFO', 'STREAM', key))['last-generated-id']
  end
  local start = last_id(old)
  for _, entry in ipairs(on(new, 'XRANGE', key, '-', '+')) do
    on(old, 'XADD', key, entry[1], unpack(entry[2]))
  end
  pcall(on, old, 'XSETID', key, last_id(new))
  for _, group in ipairs(groups) do pcall(on, old, 'XGROUP', 'CREATE', key, group.name, start) end
  return true
end

local LENGTHS = {list = 'LLEN', set = 'SCARD', hash = 'HLEN', zset = 'ZCARD', stream = 'XLEN'}

local function merge(key, old, new)
  local kind = on(old, 'TYPE', key).ok
  if kind ~= on(new, 'TYPE', key).ok then return false end
  if not LENGTHS[kind] then return false end
  local sizes = {[old] = on(old, LENGTHS[kind], key), [new] = on(new, LENGTHS[kind], key)}
  local from, to = old, new
  if kind == 'stream' or sizes[new] < sizes[old] then from, to = new, old end
  local result = afford(from, key, sizes[from]) and merges[kind](key, from, to, old)
  if result and to == old then
    local deadline = on(new, 'PEXPIRETIME', key)
    if deadline > 0 then on(old, 'PEXPIREAT', key, deadline) else on(old, 'PERSIST', key) end
  end
  if result then on(from, 'UNLINK', key) end
  return result
end

local function leave_out(target, key, sign)
  dropped[#dropped + 1] = {target, key}
  exceptions[#exceptions + 1] = ' ' .. sign .. redis.sha1hex(key):sub(1, 16)
end

-- Leaves the key in only one of the two databases.
local function resolve(key, old, new, target)
  if job.mode == 'overwrite' then return on(new, 'UNLINK', key) end
  local ok, result = false, false
  if job.mode == 'merge' then ok, result = pcall(merge, key, old, new) end
  if ok and result then
    merged = merged + 1
    if result == 'copied' then copied = copied + 1 end
    if result == 'partly' then leave_out(target, key, '~') end
    return
  end
  if result then failures[#failures + 1] = {key, type(result) == 'table' and result.err or result} end
  unmerged = unmerged + 1
  ok, result = pcall(set_aside, old, new, key, 'RENAMENX')
  if ok and result then
    renamed = renamed + 1
  else
    on(old, 'UNLINK', key)
    leave_out(target, key, '-')
  end
end

for _, words in ipairs({{'MOVE', job.marker, 0}, {'UNLINK', job.marker}, {'EXISTS', job.marker},
                        {'SCAN', 0}, job.receipts and {'APPEND', job.receipts, ''} or nil}) do
  if not redis.acl_check_cmd(unpack(words)) then
    return redis.error_reply('NOPERM undo needs the ' .. words[1] .. ' command')
  end
end

local first = job.pairs[1].staging
local can_swap = not is_batch and pcall(on, first, 'SWAPDB', first, first) -- locks the server
local moves = 0
for at, pair in ipairs(job.pairs) do
  if on(pair.staging, 'HGET', job.marker, 'token') ~= job.token then
    return redis.error_reply('ERR the staged keys were deleted')
  end
  if not is_batch then
    local staged, existing = on(pair.staging, 'DBSIZE') - 1, on(pair.target, 'DBSIZE')
    if staged >= job.sizes[at] then -- a key has appeared since the names were checked
      return redis.error_reply('ERR database ' .. pair.staging .. ' is now in use')
    end
    pair.swap = can_swap and staged > job.swap_above and existing < staged
    moves = moves + (pair.swap and existing or staged)
    if moves > job.moves then return nil end
    local from, to = pair.staging, pair.target
    if pair.swap then from, to = to, from end
    local names = names_in(from)
    for _, key in ipairs(pair.swap and names or {}) do
      if key == job.marker or not redis.acl_check_cmd('MOVE', key, 0) then return nil end
    end
    in_chunks(names, function(chunk)
      moves = moves + job.conflict_cost * on(to, 'EXISTS', unpack(chunk))
    end)
    if moves > job.moves then return nil end
  end
end

for _, pair in ipairs(job.pairs) do
  local staging, target = pair.staging, pair.target
  local old, new = staging, target
  exceptions = {}
  if not is_batch then on(staging, 'UNLINK', job.marker) end
  if pair.swap then -- the current keys are fewer, so they are the ones that move
    call('SWAPDB', staging, target)
    old, new = target, staging
  end
  local names = is_batch and {unpack(ARGV, 3)} or names_in(staging)
  for _, key in ipairs(names) do on(staging, 'MOVE', key, target) end
  local left = is_batch and names or names_in(staging)
  if not is_batch or on(staging, 'EXISTS', unpack(names)) > 0 then
    for _, key in ipairs(left) do
      if on(staging, 'EXISTS', key) == 1 then
        resolve(key, old, new, target)
        on(staging, 'MOVE', key, target)
        if prefix ~= '' then pcall(on, staging, 'MOVE', prefix .. key, target) end
      end
    end
  end
  if job.receipts then
    local line = pair.receipt .. table.concat(exceptions) .. '\n'
    on(job.receipts_database, 'APPEND', job.receipts, line)
  end
end

if not is_batch then on(first, 'HSET', job.marker, 'owner', job.token) end
return {merged, copied, unmerged, renamed, dropped, failures, excerpts}
