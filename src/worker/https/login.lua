-- Asks a login service whether a request may pass. `login.rs` renders the rules around this action.
--
-- The action never admits a request by itself. It sets the variable `txn.login`, and a later rule refuses the request
-- unless the value is "admitted". HAProxy goes on to that rule after any error in a script. HAProxy's Lua reference
-- (doc/lua-api/index.rst) describes each call.

-- The longest wait for a connect, for each part of the answer, and for all attempts together, in seconds.
local CONNECT_S = 2
local SILENCE_S = 10
local TOTAL_S = 15
local MAX_ATTEMPTS = 3
-- While the login service is being replaced, requests wait this long, unless their route already has this many.
local GAP_S = 30
local MAX_HELD = 1000
-- `config.rs` keeps this much of each buffer free.
local MAX_HEAD_BYTES = 32768
-- HAProxy sends a reply from one buffer, so a larger body is dropped.
local MAX_REPLY_BYTES = 16384
-- The number of variables `txn.login_cookieN`. It equals MAX_COOKIES in `login.rs`.
local MAX_COOKIES = 6

-- These headers describe one connection or one body, and are passed on in neither direction.
local FRAMING = {
    ["connection"] = true, ["content-length"] = true, ["expect"] = true, ["keep-alive"] = true,
    ["proxy-connection"] = true, ["te"] = true, ["trailer"] = true, ["transfer-encoding"] = true, ["upgrade"] = true,
}

-- The shim keeps the tasks of each login service in this map, and `Table` fills in its path.
local flags = Map.new("@flags@", Map._str)
local turn = 0

local function starts_with(text, prefix)
    return text:sub(1, #prefix) == prefix
end

-- Returns whether a header's name is one of `names`, which are separated by commas and may end in a star.
local function is_named(name, names)
    for wanted in names:gmatch("[^,]+") do
        if name == wanted or (wanted:sub(-1) == "*" and starts_with(name, wanted:sub(1, -2))) then
            return true
        end
    end
    return false
end

-- Returns whether the login service gets this header of the client. It gets none that could describe another request,
-- or name a user. CGI reads several characters as a hyphen, so names with such characters are dropped too.
local function is_shown(name, names)
    if name == "authorization" then
        return true
    end
    local describes_request = name == "host" or name == "forwarded" or name == "x-real-ip"
        or starts_with(name, "x-forwarded-") or starts_with(name, "x-original-")
    return not (FRAMING[name] or describes_request or name:find("[^a-z0-9-]") or is_named(name, names))
end

-- Returns the question for the login service. It uses HTTP/1.0, as nginx's auth_request does, so that the answer has
-- no chunks.
local function question(txn, path, names)
    -- The host is the one that has chosen the route, without a port or a final dot that a rule might not expect.
    local host = txn:get_var("txn.host")
    local client = txn.sf:var("txn.client")
    local method = txn.sf:method()
    local uri = txn.sf:pathq()
    local lines = {
        "GET " .. path .. " HTTP/1.0",
        "Host: " .. host,
        "X-Forwarded-Method: " .. method,
        "X-Forwarded-Proto: https",
        "X-Forwarded-Host: " .. host,
        "X-Forwarded-Uri: " .. uri,
        "X-Forwarded-For: " .. client,
        "X-Real-IP: " .. client,
        "X-Original-Method: " .. method,
        "X-Original-URL: https://" .. host .. uri,
    }
    for name, values in pairs(txn.http:req_get_headers()) do
        if is_shown(name, names) then
            -- HAProxy numbers the values from 0.
            for index = 0, #values do
                lines[#lines + 1] = name .. ": " .. values[index]
            end
        end
    end
    for _, line in ipairs(lines) do
        assert(not line:find("[\0\r\n]"), "a header has a line break")
    end
    return table.concat(lines, "\r\n") .. "\r\n\r\n"
end

-- Reads the status and the headers of an answer. Returns nil unless they are complete and valid.
local function read_head(socket, deadline_s)
    local status_line = socket:receive("*l") or ""
    local status = status_line:match("^HTTP/1%.[01] ([2-5]%d%d)%f[^%d]")
    if not status then
        return nil
    end
    local answer = { status = tonumber(status), headers = {}, bytes = #status_line }
    while answer.bytes < MAX_HEAD_BYTES and core.now().sec < deadline_s do
        local line = socket:receive("*l")
        if line == "" then
            return answer
        end
        local name, value = (line or ""):match("^([%w!#$%%&'*+.^_`|~-]+):[ \t]*([^\0\r]*)$")
        if not name then
            return nil
        end
        name = name:lower()
        answer.headers[name] = answer.headers[name] or {}
        table.insert(answer.headers[name], value)
        -- HAProxy needs 8 bytes of its buffer for each header, besides the text.
        answer.bytes = answer.bytes + #line + 8
    end
    return nil
end

-- Reads the body of a refusal. Returns nil if it is too large or incomplete.
local function read_body(socket, answer)
    local room = MAX_REPLY_BYTES - answer.bytes
    local length = (answer.headers["content-length"] or {})[1]
    if length == nil then
        -- The body ends with the connection, and `receive` then returns less than it was asked for.
        local body = room > 0 and not answer.headers["transfer-encoding"] and socket:receive(room)
        return body and #body < room and body or nil
    end
    length = tonumber(length:match("^%d+") or "")
    if not length or length == 0 or length > room then
        return nil
    end
    local body = socket:receive(length)
    return body and #body == length and body or nil
end

-- Puts the question to one task. Returns its answer, or nil.
local function ask_task(server, scheme, text, deadline_s)
    local socket = core.tcp()
    local connect = scheme == "https" and socket.connect_ssl or socket.connect
    local address, port = server:match("^(.+):(%d+)$")
    local answer
    socket:settimeout(CONNECT_S)
    if connect(socket, address, tonumber(port)) then
        socket:settimeout(math.max(1, math.min(SILENCE_S, deadline_s - core.now().sec)))
        answer = socket:send(text) and read_head(socket, deadline_s)
    end
    if answer and answer.status >= 300 then
        answer.body = read_body(socket, answer)
    end
    socket:close()
    return answer
end

-- Returns the addresses of the login service's tasks. During a planned gap, it waits for the new task.
local function find_servers(txn, endpoint)
    local deadline_s = core.now().sec + GAP_S
    local entry = flags:lookup(endpoint)
    while entry == "held" and core.now().sec < deadline_s and txn.f:be_conn() <= MAX_HELD do
        core.msleep(250)
        entry = flags:lookup(endpoint)
    end
    local servers = {}
    for server in (entry or ""):gmatch("[^,]+:%d+") do
        servers[#servers + 1] = server
    end
    return servers
end

-- Asks the tasks in turn, until one answers. A task that stops at this moment therefore fails no request.
local function ask(txn, endpoint, text)
    local scheme = endpoint:match("^login:(%a+):")
    local servers = find_servers(txn, endpoint)
    turn = turn + 1
    local first = turn
    local deadline_s = core.now().sec + TOTAL_S
    for attempt = 1, math.min(#servers, MAX_ATTEMPTS) do
        local answer = ask_task(servers[(first + attempt) % #servers + 1], scheme, text, deadline_s)
        if answer or core.now().sec >= deadline_s then
            return answer
        end
    end
    return nil
end

-- Replaces the client's headers that are named in `names` with those of the answer, and keeps the answer's cookies.
local function admit(txn, answer, names)
    for name in pairs(txn.http:req_get_headers()) do
        if is_named(name:gsub("[^a-z0-9]", "-"), names) then
            txn.http:req_del_header(name)
        end
    end
    for name, values in pairs(answer.headers) do
        if is_named(name, names) then
            for _, value in ipairs(values) do
                txn.http:req_add_header(name, value)
            end
        end
    end

    -- HAProxy drops a header that does not fit into its buffer, and reports no error.
    local passed = txn.http:req_get_headers()
    for name, values in pairs(answer.headers) do
        assert(not is_named(name, names) or (passed[name] or {})[#values - 1], "the headers are too large")
    end

    for index, cookie in ipairs(answer.headers["set-cookie"] or {}) do
        assert(index <= MAX_COOKIES, "the answer has too many cookies")
        txn:set_var("txn.login_cookie" .. index, cookie)
    end
    txn:set_var("txn.login", "admitted")
end

-- Returns the reply for a request that the login service has not admitted. A browser that gets 401 is sent to the
-- page `sign_in`, unless that is "-".
local function refusal(txn, answer, sign_in)
    local wants_page = txn.sf:req_fhdr("accept"):find("text/html", 1, true)
    if answer.status == 401 and sign_in ~= "-" and wants_page then
        -- On the site's own host the path is enough. oauth2-proxy returns to a whole URL only if it is told the host.
        local url = txn.sf:pathq()
        if not starts_with(sign_in, "/") then
            url = "https://" .. txn:get_var("txn.host") .. url
        end
        local escaped = url:gsub("[^%w._~-]", function(character) return ("%%%02X"):format(character:byte()) end)
        local headers = {
            ["location"] = { sign_in .. "?rd=" .. escaped },
            ["cache-control"] = { "no-store" },
            ["set-cookie"] = answer.headers["set-cookie"],
        }
        return { status = 302, headers = headers }
    end

    local headers = {}
    for name, values in pairs(answer.headers) do
        if not FRAMING[name] and (answer.body or name ~= "content-encoding") then
            headers[name] = values
        end
    end
    return { status = answer.status, headers = headers, body = answer.body }
end

-- Decides about the request. Returns the reply for the client, or nil if the rules decide what follows.
local function decide(txn, endpoint, path, names, sign_in)
    local answer = assert(ask(txn, endpoint, question(txn, path, names)), "the login service does not answer")
    if answer.status < 300 then
        admit(txn, answer, names)
        return nil
    end
    -- The access log takes the outcome from the text before the bar.
    local outcome = answer.status < 500 and "login-refused" or "login-failed"
    txn:set_var("txn.route", outcome .. txn:get_var("txn.route"):match("|.*"))
    return refusal(txn, answer, sign_in)
end

core.register_action("login", { "http-req" }, function(txn, endpoint, path, names, sign_in)
    -- This value stays if the client leaves, because HAProxy then abandons the script.
    txn:set_var("txn.login", "abandoned")
    local has_ended, reply = pcall(decide, txn, endpoint, path, names, sign_in)
    if not has_ended then
        txn:set_var("txn.login", "failed")
    elseif reply then
        txn:done(reply)
    end
end, 4)
