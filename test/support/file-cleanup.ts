/** Removes what a test file leaves behind in the process and on the servers, which later files share. */
import { type Channel, type ChannelListener, channel } from 'node:diagnostics_channel'
import { afterAll } from 'vitest'
import { trackTests } from './concurrent.ts'
import { deleteBorrowed } from './shared-servers.ts'

// Keep the channel referenced for the life of the process. If it is garbage-collected and then created again, Node 20 can
// give Headrace and this file different channels of the same name. This module cannot hold it, because it is reloaded for each file.
const kept = globalThis as { attentionChannel?: Channel & { _subscribers?: ChannelListener[] } }
kept.attentionChannel ??= channel('headrace:attention-look')

// Withdraw the attention sources of earlier files, such as those of a coordinator that a test abandons to simulate a crash.
// The doctor and the console would otherwise report them. Node has no public way to list the subscribers of a channel.
for (const subscriber of [...(kept.attentionChannel._subscribers ?? [])]) kept.attentionChannel.unsubscribe(subscriber)

// Work that an earlier test left running cannot be removed, but its events can be recognized and ignored.
trackTests()

afterAll(deleteBorrowed)
