-- Shows that the server runs scripts, and that the user may call them. Does nothing.
--
-- KEYS[1]  any key, because some providers refuse a script without one
-- Reply    1
-- Called by the handshake with a server that does not know SCRIPT, and by
-- permissions::missing_permissions.

return 1
