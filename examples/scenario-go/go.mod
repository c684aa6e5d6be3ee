module scenario

go 1.22

require seatrial v0.0.0

replace seatrial => ../../clients/go
