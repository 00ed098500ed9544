/** Loads a module synchronously. Bundlers do not follow this `require`, so the module need not exist when a program is bundled. */
exports.requireUnbundled = (name) => require(name)
