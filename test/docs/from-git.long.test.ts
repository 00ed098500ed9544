/** Tests installing the package from a git URL, which requires npm to build the package. */
import { expect, test } from 'vitest'
import { fromGit, InstalledApp, installMsMax } from './installed-app.ts'

test(
  'the package installed from git as documented runs the first app, the console, the demo and each component',
  async ({ onTestFinished }) => {
    const installed = await InstalledApp.open(`npm init -y\nnpm pkg set type=module\nexport npm_config_allow_git=root\n${fromGit}`)
    onTestFinished(() => installed.drop())
    // The install page announces the warning about install scripts.
    expect(installed.installOutput).not.toMatch(/^npm warn (?!install-scripts)/im)
    await installed.expectAllToRun()

    // The clone was never built, so it behaves like an installation whose package manager skipped the build script.
    await expect(installed.shell('node bin/headrace.js --version', installed.clone)).rejects.toThrow('Headrace is not built')

    // Simulate Bun, which runs the build script in the folder where the package is installed.
    await installed.shell(
      'rm -r ../app/node_modules/headrace/* && git archive HEAD | tar -x -C ../app/node_modules/headrace',
      installed.clone,
    )
    const prepared = await installed.shell('cd node_modules/headrace && node scripts/setup.mjs && node bin/headrace.js --version && ls')
    expect(prepared).toMatch(/^\d+\.\d+\.\d+$/m)
    expect(prepared).not.toMatch(/^node_modules$/m)
  },
  installMsMax,
)
