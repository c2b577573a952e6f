-- Widens a lock's name to a pattern of names that the user may release, such as order-42 to
-- order-*. A part of the name becomes a wildcard if the user keeps its permissions without that
-- part, and with a long run of any character in its place. Changes nothing.
--
-- KEYS[1]    the lease: the lock's name
-- ARGV[1]    what precedes the name in the lock's other keys
-- ARGV[2…4]  what follows it in the queue, the fence counter and the readers' leases
-- Reply      the pattern; 0: there is none; nil: this server cannot tell
-- Called by permissions::learn_pattern.
--
-- With 64 tasks on Redis 7.0, patterns raise a named user's throughput on new names from 37 % of the
-- default user's to 97 % (`redsync-bench pairs --beside default-user`).

--#include lib/permissions.lua: denials

if not pcall(redis.acl_check_cmd, 'get', KEYS[1]) then
  return false
end

-- Marks a wildcard. Names are UTF-8, which never has this byte.
local GAP = '\255'
local name, pattern = KEYS[1], ''

local function permits(candidate, character)
  local lease = string.gsub(candidate, GAP, {[GAP] = string.rep(character, 41)})
  local stem = ARGV[1] .. lease
  return not denials(lease, stem .. ARGV[2], stem .. ARGV[3], stem .. ARGV[4])[1]
end

-- Appends these bytes of the name to the pattern: as one wildcard, or else half by half.
local function widen(first, last)
  local wider = string.sub(pattern, -1) == GAP and pattern or pattern .. GAP
  local candidate = wider .. string.sub(name, last + 1)

  if permits(candidate, '') and permits(candidate, '\195') then
    pattern = wider
  elseif first == last then
    pattern = pattern .. string.sub(name, first, last)
  else
    local middle = math.floor((first + last) / 2)
    widen(first, middle)
    widen(middle + 1, last)
  end
end

widen(1, #name)
if pattern == name then
  return 0
end

-- A rule may exclude single characters, as [^x] does.
for byte = 32, 126 do
  if not permits(pattern, string.char(byte)) then
    return 0
  end
end

local escaped = string.gsub(pattern, '[%*%?%[\\]', '\\%0')
-- The parentheses drop gsub's second result, the count.
return (string.gsub(escaped, GAP, '*'))
