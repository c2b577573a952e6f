-- batch.lua with the ledger. It reads the clock and sweeps once for all requests. One more kind takes the
-- place of a plain SET:
--
-- ARGV   a  acquire: token, expiry in milliseconds; its key is the lease

--#include lib/ledger.lua: try, sweep, take_free, release_unwanted
--#include lib/entry.lua
--#include lib/with_ledger.lua: with_ledger

-- Serves one request of batch.lua.
local function serve(KEYS, ARGV)
  --#include batch.lua
end

local swept_at, answers, word, place = sweep(), {}, 1, 1
while ARGV[word] do
  local request, claimant, name, other_key = ARGV[word], ARGV[word + 1], KEYS[place], KEYS[place + 1]
  local answer, words, places

  if request == 'a' then
    words, places = 3, 1
    answer = swept_at and take_free(name, claimant, ARGV[word + 2], swept_at) and 1
    if not answer then
      local value = try('GET', name)
      answer = type(value) == 'string' and value ~= claimant and {string.sub(value, 1, 512), try('PTTL', name)}
    end
  elseif request == 'r' then
    words, places = 2, 2
    answer = release_unwanted(name, other_key, claimant) and 1
  else
    local has_fence = request ~= 'e' and request ~= 'b'
    words, places = has_fence and 5 or 3, has_fence and 2 or 1
    local lock = {lease = name, fence = places == 2 and other_key}
    answer = with_ledger({lock}, {claimant}, function()
      return serve({name, other_key}, {unpack(ARGV, word, word + words - 1)})[1]
    end, swept_at)
  end

  answers[#answers + 1] = answer
  word, place = word + words, place + places
end
return answers
