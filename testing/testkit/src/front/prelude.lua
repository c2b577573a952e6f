-- Hides `redis` behind a table whose `call` and `pcall` have a front's quirks.
--
-- Followed by: lines that fill `quirks`, then the client's script.
-- Caller:      lua.rs.

local quirks = {fields = {}, hidden_sections = {}, barred = {}}
local redis = redis
do
  local real = redis
  local keyless = {TIME = true, INFO = true, PUBLISH = true, SPUBLISH = true, PING = true, ROLE = true, SELECT = true}
  local only_keys = {DEL = true, EXISTS = true, UNLINK = true, MGET = true}

  local function refusal(verb, words)
    if quirks.barred[verb] then
      return 'ERR This Redis command is not allowed from script'
    end
    if verb == 'SET' and words[1] == quirks.unwritable then
      return 'ERR this key cannot be written'
    end
    for at = 3, verb == 'SET' and quirks.px_of_32_bits and #words or 0 do
      if words[at] == 'PX' and tonumber(words[at + 1]) > 2147483647 then
        return 'ERR value is not an integer or out of range.'
      end
    end
    if quirks.declared_keys_only and not keyless[verb] then
      local declared = {}
      for _, key in ipairs(KEYS) do
        declared[key] = true
      end
      for at = 1, only_keys[verb] and #words or math.min(#words, 1) do
        if not declared[words[at]] then
          return 'ERR script tried accessing undeclared key, key: ' .. words[at]
        end
      end
    end
  end

  local function changed_info(text)
    local lines, is_hidden = {}, false
    for line in string.gmatch(text, '([^\r\n]*)\r\n') do
      local heading, field = string.match(line, '^# (.*)'), string.match(line, '^([^:]*):')
      if heading then
        is_hidden = quirks.hidden_sections[heading]
      end
      local value = field and quirks.fields[field]
      if not is_hidden and value ~= false then
        lines[#lines + 1] = (value and field .. ':' .. value or line) .. '\r\n'
      end
    end
    return table.concat(lines)
  end

  local function changed(verb, words, reply)
    if verb == 'INFO' and type(reply) == 'string' then
      return changed_info(reply)
    elseif verb == 'PUBLISH' and quirks.publish_counts_zero and type(reply) == 'number' then
      return 0
    elseif verb == 'ZSCORE' and quirks.scores_as_numbers and type(reply) == 'string' then
      return tonumber(reply)
    elseif quirks.scores_as_numbers and type(reply) == 'table' then
      for _, word in ipairs(words) do
        if string.upper(word) == 'WITHSCORES' then
          for at = 2, #reply, 2 do
            reply[at] = tonumber(reply[at])
          end
        end
      end
    end
    return reply
  end

  local function with_quirks(run, refuse)
    return function(verb, ...)
      verb = string.upper(verb)
      local refused = refusal(verb, {...})
      if refused then
        return refuse({err = refused})
      end

      local key, value, option, at = ...
      if verb == 'PEXPIRE' and key == quirks.expiring then
        quirks.expiring = nil
        real.call('DEL', key)
      end
      if verb == 'SET' and option == 'PXAT' and quirks.longest_expiry then
        -- The user may lack TIME, so the true expiry is read back.
        local reply = run(verb, key, value, option, at)
        if real.call('PTTL', key) > quirks.longest_expiry then
          real.call('PEXPIRE', key, string.format('%.0f', quirks.longest_expiry))
        end
        return reply
      end
      return changed(verb, {...}, run(verb, ...))
    end
  end

  local function as_reply(refused)
    return refused
  end
  redis = setmetatable({call = with_quirks(real.call, error), pcall = with_quirks(real.pcall, as_reply)}, {__index = real})
end
