"""Defines a Lua filter that makes HAProxy 2.6 report an exchange that a task has broken off. Pure.

Version 2.6, which Debian 12 has, hides a task's failure in two ways that neither a setting nor the relay prevents:

- It gives no response if the task fails during an upload or on an HTTP/2 connection. The client then repeats the request.
- It ends a truncated HTTP/2 response like a complete one.

The filter sends a 502 in both cases. After the headers of another response, that is a protocol error, so the client
fails the request. Later versions need no filter, and run no Lua.
"""

from __future__ import annotations

ABORT_FILTER_FILE = "aborts.lua"
IF_FILTER_IS_NEEDED = ".if version_before(2.8) && feature(LUA)"
"""The start of a conditional block in HAProxy's configuration."""

ABORT_FILTER = """\
local Aborts = {id = "aborts", flags = filter.FLT_CFG_FL_HTX}
Aborts.__index = Aborts

-- txn:done raises an error to end the callback, which HAProxy would answer with 400.
local function send(txn, reply)
    pcall(txn.done, txn, txn:reply(reply))
end

function Aborts:new()
    return setmetatable({}, Aborts)
end

function Aborts:http_headers(txn, message)
    if message:is_resp() and txn.f:fc_http_major() == 2 and txn.f:status() >= 200 then
        self.is_unfinished = true
        filter.register_data_filter(self, message.channel)  -- only a data filter gets http_end
    end
end

function Aborts:http_payload() end  -- without this callback, HAProxy forwards no data

function Aborts:http_end(txn, message)
    if message:is_resp() then self.is_unfinished = false end
end

function Aborts:end_analyze(txn, channel)
    -- If the task's side is still open, it is the client that has left.
    if self.is_reported or txn.res:may_recv() then return end
    self.is_reported = true
    if self.is_unfinished then
        send(txn, {status = 502, body = "truncated"})  -- without a body, Chromium takes the headers for trailers
    elseif txn:get_var("txn.port") and not txn:get_var("txn.elapsed") then
        send(txn, {status = 502, body = "the task closed the connection without a response\\n"})
        -- HAProxy logs only some of these requests. The line has the fields of the frontend's log-format.
        txn:set_loglevel(core.debug)
        core.log(core.err, string.format("%s %s %s %s %s 502 0 %d SH 0", os.date("!%Y-%m-%dT%H:%M:%SZ"),
            txn.sf:var("txn.client"), txn:get_var("txn.host"), txn.f:method(), txn:get_var("txn.path"),
            txn:get_var("txn.elapsed") or 0))
    end
end

core.register_filter("aborts", Aborts, function(class) return class end)
"""
