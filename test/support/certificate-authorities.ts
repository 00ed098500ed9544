/**
 * Removes NODE_EXTRA_CA_CERTS from the environment of the tests. Node.js reads that whole file at every start, which
 * can take longer than the start itself, and the tests start thousands of processes. Only processes that contact a
 * package registry need the variable, and `installingEnvironment` restores it for them.
 */
const savedVariable = 'EXTRA_CA_CERTS_OF_THE_RUN'

export default function setup(): void {
  const file = process.env['NODE_EXTRA_CA_CERTS']
  if (file === undefined) return
  process.env[savedVariable] = file
  delete process.env['NODE_EXTRA_CA_CERTS']
}

/** Returns the environment for a command that may install packages, with NODE_EXTRA_CA_CERTS restored. */
export const installingEnvironment = (): NodeJS.ProcessEnv => ({ ...process.env, NODE_EXTRA_CA_CERTS: process.env[savedVariable] })
