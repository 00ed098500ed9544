/**
 * Node reads all of NODE_EXTRA_CA_CERTS at each start, which can take longer than the start itself,
 * and the tests start thousands of processes. Only those that ask a registry need it: they get it back.
 */
const savedVariable = 'EXTRA_CA_CERTS_OF_THE_RUN'

export default function setup(): void {
  const file = process.env['NODE_EXTRA_CA_CERTS']
  if (file === undefined) return
  process.env[savedVariable] = file
  delete process.env['NODE_EXTRA_CA_CERTS']
}

/** The environment of a command that may install packages. */
export const installingEnvironment = (): NodeJS.ProcessEnv => ({ ...process.env, NODE_EXTRA_CA_CERTS: process.env[savedVariable] })
