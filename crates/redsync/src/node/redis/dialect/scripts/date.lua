-- Finds the oldest date at which this server is known to have been this primary, and stores it.
--
-- ARGV[1]   run_id:master_replid
-- ARGV[2]   its number of SLAVEOF calls
-- ARGV[3]   a date that the client knows, or nothing. 0 says that it never was a replica.
-- ARGV[4…]  the places for a marker, the preferred one first. Each is two words: the marker's key, and
--           the key for an older date. They are not declared as keys, because a user may lack any of them.
-- Reply     {0 if the user lacks CLIENT LIST, the time, the date}; ends at the first that is unknown
-- Called by date_primary. Dates are microseconds of this server's clock.
--
-- SAFETY RULE (protocol §10): the failover guard takes a marker's stamp for the time since which no
-- flush has happened. So a marker is never backdated, and an older date has a key of its own.

local PRIMARY = ARGV[1]

-- Where in ARGV the first key of each kind is.
local MARKERS, OLDER_DATES = 4, 5

-- Asks first, so that the ACL log gets no denial.
local function may(...)
  if not redis.acl_check_cmd then
    return true
  end
  local is_command, is_permitted = pcall(redis.acl_check_cmd, ...)
  return is_command and is_permitted
end

local function try(...)
  return may(...) and redis.pcall(...) or {}
end

local may_list, time = may('CLIENT', 'LIST') and 1 or 0, try('TIME')
if not time[1] then
  return {may_list}
end
local now = time[1] * 1000000 + time[2]

local function digits(number)
  return string.format('%.0f', number)
end

-- Returns the oldest stamp that names this primary, or infinity.
local function read(kind)
  local oldest = math.huge
  for i = kind, #ARGV, 2 do
    local text = try('GET', ARGV[i])
    local named, stamp = string.match(type(text) == 'string' and text or '', '^(.*):%d+ (%d+)$')
    if named == PRIMARY and tonumber(stamp) <= now then
      oldest = math.min(oldest, stamp)
    end
  end
  return oldest
end

-- Returns true if the stamp is stored, or can be once the server takes writes and so grants locks.
local function write(kind, stamp)
  for i = kind, #ARGV, 2 do
    local key = ARGV[i]
    if may('SET', key, '') then
      -- A full server refuses SET only as a script's first write. The SET removes this expiry.
      try('PEXPIRE', key, '86400000')
      local set = redis.pcall('SET', key, PRIMARY .. ':' .. ARGV[2] .. ' ' .. digits(stamp))
      if set.ok or string.find(set.err, 'NOREPLICAS') or string.find(set.err, 'MISCONF') then
        return true
      end
    end
  end
end

local known, marked = tonumber(ARGV[3]), read(MARKERS)
if marked > now and known ~= 0 and write(MARKERS, now) then
  marked = now
end

local date = math.min(marked, read(OLDER_DATES))
if known and math.min(known, now) < date then
  date = math.min(known, now)
  write(OLDER_DATES, date)
end
return {may_list, digits(now), date <= now and digits(date) or nil}
