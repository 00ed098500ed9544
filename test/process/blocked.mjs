/** An app whose only key is blocked by the first command that says so. */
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
