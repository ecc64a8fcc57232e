module retcd.test/chains

go 1.26.0

// The toolchain of etcd 3.7.4, whose verdicts retcd must match. Go 1.27 has different ones.
toolchain go1.26.11
