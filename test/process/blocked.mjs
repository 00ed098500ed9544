/** A test app with a single key. The first command whose input has `blocks: true` fails and blocks that key. */
import { accept, command, defineApp } from 'headrace'
import { z } from 'zod'

const put = command('put', {
  input: z.object({ blocks: z.boolean().default(false) }),
  key: () => 'key',
  retries: 0,
  onDeadLetter: 'block',
  run({ input }) {
    if (input.blocks) throw new Error('This command blocks its key.')
    return accept()
  },
})

export default defineApp({ name: 'blocked', commands: [put] })
